package leasehold

import (
	"bytes"
	"runtime"
	"strconv"
	"sync"
	"time"
)

// Only a dump of all stacks shows which goroutines live, and it pauses the program for about 7 µs for
// each. So all locks share their dumps, a rest follows each, and a large program gets none.
const (
	restPerPause  = 20
	goroutinesMax = 5000
)

var lastDump struct {
	sync.Mutex
	began, restsUntil time.Time
	size              int
	living            map[int64]bool
}

// livingGoroutines returns the ids of all goroutines at some moment during the call. Do not change the map.
func livingGoroutines() (living map[int64]bool, isKnown bool) {
	if runtime.NumGoroutine() > goroutinesMax {
		return nil, false
	}
	called, d := time.Now(), &lastDump
	d.Lock()
	defer d.Unlock()
	if d.began.After(called) {
		return d.living, true
	}
	time.Sleep(time.Until(d.restsUntil))
	d.began = time.Now()
	stacks := allStacks(max(2*d.size, 2048*runtime.NumGoroutine()))
	d.restsUntil = time.Now().Add(restPerPause * time.Since(d.began))
	d.size, d.living = len(stacks), map[int64]bool{}
	for line := range bytes.Lines(stacks) {
		if header, isHeader := bytes.CutPrefix(line, []byte("goroutine ")); isHeader {
			digits, _, _ := bytes.Cut(header, []byte(" "))
			id, _ := strconv.ParseInt(string(digits), 10, 64)
			d.living[id] = true
		}
	}
	return d.living, true
}

func allStacks(room int) []byte {
	for ; ; room *= 4 {
		buffer := make([]byte, room)
		if size := runtime.Stack(buffer, true); size < room {
			return buffer[:size]
		}
	}
}

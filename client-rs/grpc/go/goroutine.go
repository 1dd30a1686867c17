package leasehold

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"
)

// A goroutine can be asked whether it has ended.
//
// Go's only public answer is a dump of all stacks, which pauses a large program for hundreds of
// milliseconds. So this reads two words of the runtime's own record of the goroutine, which is reused
// but never freed. Their place is found by a test. If that fails, no goroutine is known to have ended.
type goroutine struct {
	id     uint64
	record unsafe.Pointer // nil if it cannot be read
}

// From runtime/runtime2.go.
const (
	statusRunning  = 2
	statusDead     = 6
	statusScanned  = 0x1000 // a flag of the garbage collector
	statusBeforeID = 8      // bytes
	recordSizeMin  = 256
)

// idOffset returns the place of the id in each record, or 0.
var idOffset = sync.OnceValue(func() int {
	own, found := goroutine{idFromStack(), runtimeRecord()}, 0
	for offset := statusBeforeID; own.record != nil && offset < recordSizeMin; offset += 8 {
		if id, status := own.read(offset); id == own.id && status == statusRunning {
			if found != 0 {
				return 0
			}
			found = offset
		}
	}
	return found
})

func currentGoroutine() goroutine {
	offset := idOffset()
	if offset == 0 {
		return goroutine{id: idFromStack()}
	}
	g := goroutine{record: runtimeRecord()}
	g.id, _ = g.read(offset)
	return g
}

func (g goroutine) hasEnded() bool {
	if g.record == nil {
		return false
	}
	id, status := g.read(idOffset())
	return id != g.id || status == statusDead
}

func (g goroutine) read(idOffset int) (id uint64, status uint32) {
	status = atomic.LoadUint32((*uint32)(unsafe.Add(g.record, idOffset-statusBeforeID)))
	return atomic.LoadUint64((*uint64)(unsafe.Add(g.record, idOffset))), status &^ statusScanned
}

func idFromStack() (id uint64) {
	var header [64]byte
	fmt.Sscanf(string(header[:runtime.Stack(header[:], false)]), "goroutine %d", &id)
	return id
}

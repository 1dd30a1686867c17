package leasehold

import (
	"runtime"
	"testing"
)

func TestGoroutinesAreSeenToEnd(t *testing.T) {
	if runtimeRecord() == nil {
		t.Skip("not on this architecture")
	}
	mayEnd := make(chan struct{})
	var living []goroutine
	for range 200 {
		stepAfter(func() { living = append(living, currentGoroutine()) }, mayEnd, func() {})
		// Each of these leaves its record to the next goroutine.
		ended := <-Async(currentGoroutine)
		Eventually(t, ended.hasEnded)
	}
	runtime.GC()
	for _, g := range living {
		Equal(t, g.hasEnded(), false)
	}
	close(mayEnd)
	for _, g := range living {
		Eventually(t, g.hasEnded)
	}
	Equal(t, currentGoroutine().id, idFromStack())
}

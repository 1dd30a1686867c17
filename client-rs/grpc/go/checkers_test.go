package leasehold

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"sync"
	"testing"
	"time"
)

var errWork = errors.New("the work has failed")

func (f *fake) run(work func(context.Context, *Lock) error) error {
	result := Async(func() error { return f.Run(background, "k", work) })
	f.next("Acquire").reply(granted)
	return Receive(f.t, result)
}

// stepAfter starts a goroutine that makes a check, and stays in its step until the channel is closed.
func stepAfter(check func(), mayEnd <-chan struct{}, then func()) {
	begun := make(chan struct{})
	go func() {
		check()
		close(begun)
		<-mayEnd
		then()
	}()
	<-begun
}

func TestFailureKeepsTheKeyUntilOtherGoroutinesHaveEnded(t *testing.T) {
	for name, check := range map[string]func(context.Context, *Lock){
		"token":     func(_ context.Context, l *Lock) { l.Token() },
		"remaining": func(_ context.Context, l *Lock) { l.Remaining() },
		"context":   func(ctx context.Context, _ *Lock) { ctx.Err() },
	} {
		t.Run(name, func(t *testing.T) {
			f, mayEnd := newFake(t, 1), make(chan struct{})
			Is(t, f.run(func(ctx context.Context, l *Lock) error {
				stepAfter(func() { check(ctx, l) }, mayEnd, func() {})
				return errWork
			}), errWork)
			time.Sleep(200 * time.Millisecond)
			Equal(t, f.releases.Load(), 0)
			close(mayEnd)
			Eventually(t, func() bool { return f.releases.Load() > 0 })
		})
	}
}

func TestWorkerLetsGoWhenItsCheckFails(t *testing.T) {
	f, mayEnd := newFake(t, 1), make(chan struct{})
	Is(t, f.run(func(ctx context.Context, _ *Lock) error {
		stepAfter(func() { ctx.Err() }, mayEnd, func() {
			ctx.Err()
			<-t.Context().Done()
		})
		return errWork
	}), errWork)
	Equal(t, f.releases.Load(), 0)
	close(mayEnd)
	Eventually(t, func() bool { return f.releases.Load() > 0 })
}

func TestSuccessReleasesBesideALivingGoroutine(t *testing.T) {
	f := newFake(t, 1)
	Is(t, f.run(func(_ context.Context, l *Lock) error {
		stepAfter(func() { l.Token() }, t.Context().Done(), func() {})
		return nil
	}), nil)
	Equal(t, f.releases.Load() > 0, true)
}

func TestCloseDoesNotWaitForAStep(t *testing.T) {
	f := newFake(t, 1)
	Is(t, f.run(func(_ context.Context, l *Lock) error {
		stepAfter(func() { l.Token() }, t.Context().Done(), func() {})
		return errWork
	}), errWork)
	Is(t, Receive(t, Async(f.Close)), nil)
	Equal(t, f.releases.Load(), 0)
}

func TestFailureFreesTheKeyOfACorrectProgram(t *testing.T) {
	get := func(isHTTP2 bool) func(*testing.T, context.Context, *Lock) {
		return func(t *testing.T, ctx context.Context, _ *Lock) {
			server := httptest.NewUnstartedServer(http.NotFoundHandler())
			server.EnableHTTP2 = isHTTP2
			server.StartTLS()
			t.Cleanup(server.Close)
			response := Must(server.Client().Do(Must(http.NewRequestWithContext(ctx, "GET", server.URL, nil))))
			io.Copy(io.Discard, response.Body)
			response.Body.Close()
		}
	}
	for name, work := range map[string]func(*testing.T, context.Context, *Lock){
		"a pool of HTTP/1 connections": get(false),
		"a pool of HTTP/2 connections": get(true),
		"a command":                    func(_ *testing.T, ctx context.Context, _ *Lock) { exec.CommandContext(ctx, "true").Run() },
		"a goroutine that never checks": func(t *testing.T, _ context.Context, _ *Lock) {
			stepAfter(func() {}, t.Context().Done(), func() {})
		},
		"a driver's watcher, as in MySQL's": func(t *testing.T, ctx context.Context, _ *Lock) {
			stepAfter(func() { ctx.Done() }, t.Context().Done(), func() {})
		},
		"thousands of goroutines": func(_ *testing.T, _ context.Context, l *Lock) {
			for range 80 {
				var group sync.WaitGroup
				for range 100 {
					group.Go(func() { l.Token() })
				}
				group.Wait()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFake(t, 1)
			Is(t, f.run(func(ctx context.Context, l *Lock) error {
				work(t, ctx, l)
				return errWork
			}), errWork)
			Eventually(t, func() bool { return f.releases.Load() > 0 })
		})
	}
}

func TestCheckersThatHaveEndedAreForgotten(t *testing.T) {
	var c checkers
	check := func() goroutine {
		c.check(func() bool { return true })
		return currentGoroutine()
	}
	own := check()
	for range 3 * pruneAtMin {
		Eventually(t, (<-Async(check)).hasEnded)
	}
	count := 0
	for range c.all.Range {
		count++
	}
	_, isKept := c.all.Load(own)
	Equal(t, isKept && count <= pruneAtMin+2, true)
}

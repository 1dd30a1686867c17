package leasehold

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	pb "leasehold/leaseholdv1"
)

const usable = validFor * 19 / 20

func TestValidityCountsFromTheSend(t *testing.T) {
	f := newFake(t, 1)
	lock, acquire := f.beginLock(background), f.next("Acquire")
	f.advance(time.Second)
	acquire.reply(granted)
	Equal(t, Receive(t, lock).Remaining(), usable-time.Second)
}

func TestGrantAfterLongWaitIsRenewedFirst(t *testing.T) {
	f := newFake(t, 1)
	lock, acquire := f.beginLock(background), f.next("Acquire")
	f.advance(time.Hour)
	acquire.reply(granted)
	renew := f.next("Renew")
	f.advance(time.Second)
	renew.reply(renewed)
	Equal(t, Receive(t, lock).Remaining(), usable-time.Second)
}

func TestUnconfirmedGrantIsReleased(t *testing.T) {
	f := newFake(t, 1)
	ctx, cancel := context.WithCancel(background)
	lock, acquire := f.beginLock(ctx), f.next("Acquire")
	f.advance(time.Hour)
	acquire.reply(granted)
	f.next("Renew")
	cancel()
	Equal(t, Receive(t, lock), nil)
	Eventually(t, func() bool { return f.releases.Load() > 0 })
}

func TestGrantThatCrossesACancellationIsReleased(t *testing.T) {
	f := newFake(t, 1)
	Eventually(t, func() bool { // on a busy machine, a grant can come too late
		ctx, cancel := context.WithCancel(background)
		lock, acquire := f.beginLock(ctx), f.next("Acquire")
		cancel()
		Equal(t, Receive(t, lock), nil)
		time.Sleep(50 * time.Millisecond)
		acquire.reply(granted)
		return f.releases.Load() > 0
	})
}

func TestRequestIDIsKeptUntilItsGrantHasEnded(t *testing.T) {
	f := newFake(t, 2)
	ctx, cancel := context.WithTimeout(background, time.Hour)
	defer cancel()
	lock := f.beginLock(ctx)
	var r [4]pb.AcquireRequest
	first := f.next("Acquire", &r[0])
	first.drop()
	second := f.next("Acquire", &r[1])
	Equal(t, second.gateway, first.gateway)
	Equal(t, r[1].String(), r[0].String())
	second.refuse(codes.NotFound, "lease_dead")
	third := f.next("Acquire", &r[2])
	f.advance(time.Minute)
	third.reply(granted)
	f.next("Renew").refuse(codes.NotFound, "lease_dead")
	f.next("Acquire", &r[3]).reply(granted)
	Equal(t, len(map[string]bool{r[1].RequestId: true, r[2].RequestId: true, r[3].RequestId: true}), 3)
	Is(t, Receive(t, lock).Err(), nil)
}

func TestContextEndsBeforeTheValidity(t *testing.T) {
	f := newFake(t, 1, func(c *Config) { c.TTL = 10 * time.Minute })
	lock := f.hold()
	derived, cancel := context.WithCancel(lock.Context())
	defer cancel()
	f.advance(validFor - 200*time.Millisecond) // as in a suspend, Go's timers see none of this
	Receive(t, derived.Done())
	Is(t, lock.Err(), ErrLost)
	Is(t, lock.Release(), ErrLost)
}

func TestFirstCheckAfterPauseReportsTheLoss(t *testing.T) {
	f := newFake(t, 1)
	a, b, c := f.holdUnattended().Context(), f.holdUnattended().Context(), f.holdUnattended()
	f.advance(validFor)
	Is(t, a.Err(), context.Canceled)
	Receive(t, b.Done())
	Equal(t, c.Remaining(), 0)
}

func TestRenewalDoesNotUndoAReportedLoss(t *testing.T) {
	f := newFake(t, 1)
	lock := f.holdUnattended()
	f.advance(validFor / 2)
	done := Async(func() bool { lock.renew(background, lock.hasProgress); return true })
	renew := f.next("Renew")
	f.advance(validFor / 2)
	Is(t, lock.Err(), ErrLost)
	renew.reply(renewed)
	Receive(t, done)
	Is(t, lock.Err(), ErrLost)
	Equal(t, lock.Remaining(), 0)
}

func TestLossNamesTheLastRefusal(t *testing.T) {
	f := newFake(t, 1)
	lock := f.hold()
	f.advance(validFor / 2)
	for range 3 {
		f.next("Renew").refuse(codes.Unauthenticated, "identity_refused")
	}
	Is(t, lock.Err(), nil)
	f.advance(validFor)
	Fails(t, lock.Err(), "lease_lost", "identity_refused")
}

func TestLockInheritsOnlyValuesFromTheWait(t *testing.T) {
	type key struct{}
	f := newFake(t, 1)
	ctx, cancel := context.WithTimeout(context.WithValue(background, key{}, 1), time.Hour)
	pending := f.beginLock(metadata.AppendToOutgoingContext(ctx, "authorization", "for another service"))
	acquire := f.next("Acquire")
	sent, _ := metadata.FromIncomingContext(acquire.Context())
	acquire.reply(granted)
	lock := Receive(t, pending)
	cancel()
	Equal(t, len(sent["authorization"]), 0)
	_, hasDeadline := lock.Context().Deadline()
	Equal(t, hasDeadline, false)
	Equal(t, lock.Context().Value(key{}).(int), 1)
	f.advance(validFor / 2)
	f.next("Renew").reply(renewed)
	Eventually(t, func() bool { return lock.Remaining() == usable })
	Is(t, lock.Context().Err(), nil)
}

func TestSecretsAreNeverPrinted(t *testing.T) {
	f := newFake(t, 1, func(c *Config) { c.AccessToken = handle })
	lock := f.hold()
	f.Close()
	for _, value := range []any{lock, struct{ *Lock }{lock}, struct{ l *Lock }{lock}, lock.Context(), lock.Err(), f.Client} {
		for _, verb := range []string{"%v", "%+v", "%#v"} {
			Equal(t, strings.Contains(fmt.Sprintf(verb, value), handle), false)
		}
	}
}

// Without these methods, fmt would read fields that other goroutines change.
func TestPrintingReadsOnlyConstantFields(t *testing.T) {
	f := newFake(t, 1, func(c *Config) { c.Label = "job" })
	lock := f.hold()
	for _, verb := range []string{"%v", "%+v", "%#v", "%s"} {
		Equal(t, fmt.Sprintf(verb, lock), `lock "k" with fencing token 7`)
		Equal(t, fmt.Sprintf(verb, f.Client), `client "job" of ["`+f.config.Gateways[0]+`"]`)
	}
}

func TestRenewalsOutlastTheRetryTimeout(t *testing.T) {
	f := newFake(t, 1)
	f.config.RetryTimeout = time.Nanosecond
	lock := f.hold()
	f.advance(validFor / 2)
	f.next("Renew").drop()
	f.next("Renew").drop()
	f.renewUntil(func() bool { return lock.Remaining() == usable })
}

func TestLostLockStaysTakenWhileItsWorkStops(t *testing.T) {
	f := newFake(t, 1)
	lock := f.hold()
	f.advance(usable)
	Is(t, lock.Err(), ErrLost)
	f.Close()
	Equal(t, f.releases.Load(), 0)
	Is(t, lock.Release(), ErrLost)
}

func TestReleaseReportsALossUnlessItMayHaveCausedIt(t *testing.T) {
	for want, fail := range map[error]func(*call){
		nil:     (*call).drop,
		ErrLost: func(c *call) { c.refuse(codes.Unavailable, "no_quorum") },
	} {
		t.Run(fmt.Sprint(want), func(t *testing.T) {
			f := newFake(t, 1)
			f.manualRelease.Store(true)
			Eventually(t, func() bool { // on a busy machine, attempts can overlap
				result := Async(f.hold().Release)
				for answer := fail; ; answer = func(c *call) { c.refuse(codes.NotFound, "lease_dead") } {
					select {
					case c := <-f.calls["Release"]:
						answer(c)
					case err := <-result:
						return errors.Is(err, want)
					}
				}
			})
		})
	}
}

func TestCauseReachesDerivedContexts(t *testing.T) {
	f := newFake(t, 1)
	lost, released := f.hold().Context(), f.hold()
	derived, cancel := context.WithTimeout(lost, time.Hour)
	defer cancel()
	Is(t, context.Cause(lost), nil)
	released.Release()
	f.advance(validFor)
	Is(t, context.Cause(lost), ErrLost)
	Is(t, context.Cause(derived), ErrLost)
	Is(t, context.Cause(released.Context()), ErrReleased)
	late, cancel := context.WithCancel(lost)
	defer cancel()
	Is(t, context.Cause(late), ErrLost)
}

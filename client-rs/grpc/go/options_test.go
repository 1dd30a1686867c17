package leasehold

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "leasehold/leaseholdv1"
)

// quiet fails if a call arrives within several ticks of the client.
func (f *fake) quiet(name string) {
	f.t.Helper()
	select {
	case <-f.calls[name]:
		f.t.Fatal("unexpected", name)
	case <-time.After(500 * time.Millisecond):
	}
}

func grantedWithDelay(d time.Duration) *pb.Grant {
	return &pb.Grant{Token: 7, Handle: handle, ValidFor: granted.ValidFor, LockDelay: durationpb.New(d)}
}

func (f *fake) lead() *Lock {
	lock := f.beginLock(background, Candidate(nil))
	f.next("Campaign").reply(granted)
	return Receive(f.t, lock)
}

func TestWrongOptionsAreRefused(t *testing.T) {
	f := newFake(t, 1)
	lock := func(options ...LockOption) error { return ErrorOf(f.Lock(background, "k", options...)) }
	Fails(t, lock(WithProgressTimeout(99*time.Millisecond)), "invalid_config", "99ms")
	Fails(t, lock(WithProgressTimeout(0)), "invalid_config", "100ms")
	Fails(t, lock(MinHold(time.Second-1)), "ttl_out_of_range", "minimum hold")
	Fails(t, lock(MinHold(24*time.Hour+1)), "ttl_out_of_range", "minimum hold")
	Fails(t, lock(LockDelay(-1)), "delay_out_of_range", "-1ns")
	Fails(t, lock(LockDelay(time.Minute+1)), "delay_out_of_range", "1m")
	Fails(t, lock(Candidate(nil), Shared()), "bad_combination", "Shared")
	Fails(t, lock(MinHold(time.Second), Candidate(nil)), "bad_combination", "MinHold")
	Fails(t, f.hold().Proclaim(background, nil), "bad_combination", "Campaign")
}

func TestRenewalsStopWithoutProgressAndResumeWithIt(t *testing.T) {
	f := newFake(t, 1)
	lock := f.hold(WithProgressTimeout(100 * time.Millisecond))
	time.Sleep(200 * time.Millisecond)
	f.advance(validFor / 2)
	f.quiet("Renew")
	Eventually(t, func() bool { // on a busy machine, a report can be old before the next tick
		lock.Progress()
		select {
		case renew := <-f.calls["Renew"]:
			renew.reply(renewed)
		case <-time.After(time.Second):
		}
		return lock.Remaining() == usable
	})
	time.Sleep(200 * time.Millisecond)
	f.advance(validFor / 2)
	f.quiet("Renew")
	f.advance(validFor / 2)
	Fails(t, lock.Err(), "lease_lost", "no progress")
	lock.Progress()
	Is(t, lock.Err(), ErrLost)
}

func TestRetriesOfARenewalNeedProgressToo(t *testing.T) {
	f := newFake(t, 1)
	lock := f.hold(WithProgressTimeout(time.Hour))
	f.advance(validFor / 2)
	renew := f.next("Renew") // the grant is the first report
	lock.reported.Add(-int64(time.Hour))
	Receive(t, renew.Context().Done())
}

func TestProgressDoesNotAllocate(t *testing.T) {
	lock := newLock(background, &Client{}, &want{}, granted, 0)
	Equal(t, testing.AllocsPerRun(100, lock.Progress), 0)
}

func TestLockIsAtRiskUntilItIsRenewed(t *testing.T) {
	f := newFake(t, 1)
	lock := f.hold()
	for range 2 {
		notice := lock.WhenAtRisk()
		f.advance(f.config.TTL/2 - 1)
		Equal(t, lock.AtRisk(), false)
		select {
		case <-notice:
			t.Fatal("the notice came early")
		case <-time.After(300 * time.Millisecond):
		}
		f.advance(1)
		Receive(t, notice)
		Receive(t, lock.WhenAtRisk())
		Equal(t, lock.AtRisk(), true)
		f.renewUntil(func() bool { return !lock.AtRisk() })
		f.advance(lock.Remaining() - usable) // back to when that renewal was sent
	}
	f.advance(validFor)
	Equal(t, lock.AtRisk(), false)
}

func TestEarlyReleaseKeepsTheRestOfTheMinimumHold(t *testing.T) {
	f := newFake(t, 1)
	var acquire pb.AcquireRequest
	var later pb.ReleaseLaterRequest
	pending, c := f.beginLock(background, MinHold(8*time.Second)), f.next("Acquire", &acquire)
	f.advance(time.Second) // the wait does not count
	c.reply(granted)
	lock := Receive(t, pending)
	f.advance(time.Second)
	result := Async(lock.Release)
	f.next("ReleaseLater", &later).reply(&pb.ReleaseResponse{})
	Is(t, Receive(t, result), nil)
	Equal(t, acquire.Ttl.AsDuration(), 8*time.Second)
	Equal(t, later.Delay.AsDuration(), 7*time.Second)
	Equal(t, f.releases.Load(), 0)

	lock = f.hold(MinHold(2 * time.Second))
	f.advance(2 * time.Second)
	lock.Release()
	Equal(t, f.releases.Load() > 0, true)
}

func TestGatewayThatIgnoresTheLockDelayIsAnError(t *testing.T) {
	f := newFake(t, 1)
	err := Async(func() error { return ErrorOf(f.Lock(background, "k", LockDelay(1), MinHold(time.Minute))) })
	f.next("Acquire").reply(granted)
	Fails(t, Receive(t, err), "unsupported_version", "ignores lock-delays")
	Equal(t, f.releases.Load() > 0, true)
}

// The lock expires before such a long delay is over, so the cluster applies it.
func TestInterruptedWorkIsNotReleasedWithinItsLockDelay(t *testing.T) {
	type interruption struct {
		cause func(*fake, context.CancelFunc)
		want  error
	}
	for name, i := range map[string]interruption{
		"cancel": {func(_ *fake, cancel context.CancelFunc) { cancel() }, context.Canceled},
		"loss":   {func(f *fake, _ context.CancelFunc) { f.advance(validFor) }, ErrLost},
		"close":  {func(f *fake, _ context.CancelFunc) { f.Close() }, ErrClosed},
		"panic":  {func(*fake, context.CancelFunc) { panic(io.EOF) }, io.EOF},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFake(t, 1)
			ctx, cancel := context.WithCancel(background)
			defer cancel()
			var held *Lock
			err := Async(func() (err error) {
				defer func() {
					if thrown := recover(); thrown != nil {
						err = thrown.(error)
					}
				}()
				return f.Run(ctx, "k", func(ctx context.Context, lock *Lock) error {
					held = lock
					i.cause(f, cancel)
					return ctx.Err()
				}, LockDelay(time.Minute))
			})
			f.next("Acquire").reply(grantedWithDelay(time.Minute))
			result := Receive(t, err)
			Is(t, result, i.want)
			Equal(t, errors.Is(result, context.Canceled), i.want == context.Canceled)
			Equal(t, held.Remaining(), 0)
			f.Close()
			Equal(t, f.releases.Load(), 0)
		})
	}
}

func TestAbandonedLockIsReleasedAfterAShortLockDelay(t *testing.T) {
	f := newFake(t, 1)
	lock := f.beginLock(background, LockDelay(time.Second))
	f.next("Acquire").reply(grantedWithDelay(time.Second))
	result := Async(Receive(t, lock).Abandon)
	var later pb.ReleaseLaterRequest
	f.next("ReleaseLater", &later).reply(&pb.ReleaseResponse{})
	Is(t, Receive(t, result), nil)
	Equal(t, later.Delay.AsDuration(), time.Second)
	Equal(t, f.releases.Load(), 0)
}

func TestRunHoldsTheLockUntilItsWorkReturns(t *testing.T) {
	f := newFake(t, 1)
	ctx, cancel := context.WithTimeout(background, time.Hour)
	defer cancel()
	stopping, stop := make(chan bool), make(chan error)
	err := Async(func() error {
		return f.Run(ctx, "k", func(ctx context.Context, _ *Lock) error {
			_, hasDeadline := ctx.Deadline()
			cancel()
			stopping <- hasDeadline && ctx.Err() != nil
			return <-stop
		})
	})
	f.next("Acquire").reply(granted)
	Equal(t, Receive(t, stopping), true)
	f.advance(validFor / 2)
	f.next("Renew").reply(renewed)
	Equal(t, f.releases.Load(), 0)
	stop <- io.EOF
	Equal(t, Receive(t, err), io.EOF)
	Equal(t, f.releases.Load() > 0, true)
}

func TestRunReportsALossAndTheErrorOfItsWork(t *testing.T) {
	f := newFake(t, 1)
	for _, failure := range []error{nil, io.EOF} {
		var cause error
		err := Async(func() error {
			return f.Run(background, "k", func(ctx context.Context, _ *Lock) error {
				derived, cancel := context.WithCancel(ctx)
				defer cancel()
				f.advance(validFor)
				<-derived.Done()
				cause = context.Cause(derived)
				return failure
			})
		})
		f.next("Acquire").reply(granted)
		result := Receive(t, err)
		Is(t, result, ErrLost)
		Is(t, cause, ErrLost)
		Equal(t, errors.Is(result, io.EOF), failure != nil)
	}
}

func TestProclaimRepeatsOnlyWhatHadNoEffect(t *testing.T) {
	f := newFake(t, 2)
	leader := f.lead()
	proclaim := func() error { return leader.Proclaim(background, []byte("v")) }
	err := Async(proclaim)
	f.next("Proclaim").refuse(codes.Unavailable, "no_quorum")
	f.next("Proclaim").refuse(codes.FailedPrecondition, "wrong_cluster")
	last := f.next("Proclaim")
	second := Async(proclaim)
	f.quiet("Proclaim")
	last.drop()
	Equal(t, Fails(t, Receive(t, err), "unreachable", "").OutcomeUnknown, true)
	f.next("Proclaim").refuse(codes.NotFound, "lease_dead")
	Is(t, Receive(t, second), ErrLost)
	Is(t, leader.Err(), ErrLost)
	Is(t, proclaim(), ErrLost)
}

func TestWithdrawalIsRepeatedAndItsIDIsNotUsedAgain(t *testing.T) {
	f := newFake(t, 2)
	f.canWithdraw.Store(true)
	var first, moved pb.AcquireRequest
	var withdrawal pb.WithdrawRequest
	lock := f.beginLock(background)
	f.next("Acquire").drop()
	doubtful := f.next("Acquire", &first)
	doubtful.drop()
	f.next("Acquire", &moved).reply(granted)
	Is(t, Receive(t, lock).Err(), nil)
	f.next("Withdraw").drop()
	again := f.next("Withdraw", &withdrawal)
	again.reply(&pb.WithdrawResponse{})
	Equal(t, again.gateway, doubtful.gateway)
	Equal(t, withdrawal.RequestId, first.RequestId)
	Equal(t, moved.RequestId != first.RequestId, true)
}

func TestCloseDoesNotWaitLongForAWithdrawal(t *testing.T) {
	f := newFake(t, 1, func(c *Config) { c.TTL = 10 * time.Minute })
	f.canWithdraw.Store(true)
	f.beginLock(background)
	f.next("Acquire")
	closed := Async(f.Close)
	f.next("Withdraw")
	Receive(t, closed)
}

func TestReleaseMovesOnFromAnotherCluster(t *testing.T) {
	f := newFake(t, 2)
	f.manualRelease.Store(true)
	result := Async(f.hold().Release)
	f.next("Release").refuse(codes.FailedPrecondition, "wrong_cluster")
	f.next("Release").reply(&pb.ReleaseResponse{})
	Is(t, Receive(t, result), nil)
}

func BenchmarkChecks(b *testing.B) {
	lock := newLock(background, &Client{now: systemClock.now}, &want{}, &pb.Grant{ValidFor: durationpb.New(time.Hour)}, uptime())
	ctx := lock.Context()
	for name, call := range map[string]func(){
		"Progress":    lock.Progress,
		"Remaining":   func() { lock.Remaining() },
		"Err":         func() { _ = lock.Err() },
		"Context.Err": func() { _ = ctx.Err() },
	} {
		b.Run(name, func(b *testing.B) {
			for range b.N {
				call()
			}
		})
	}
}

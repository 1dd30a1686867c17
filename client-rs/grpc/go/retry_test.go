package leasehold

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
)

func TestByDefaultWaitsOutlastTheLossOfAllGateways(t *testing.T) {
	f := newFake(t, 1)
	f.config.RetryTimeout = time.Nanosecond // stands for the default
	f.servers[0].Stop()
	ctx, cancel := context.WithTimeout(background, time.Second)
	defer cancel()
	observed := Async(func() error { return f.Observe(ctx, "e", func(Observation) error { return nil }) })
	Is(t, ErrorOf(f.Lock(ctx, "k")), context.DeadlineExceeded)
	Is(t, Receive(t, observed), context.DeadlineExceeded)
	Is(t, ErrorOf(f.TryLock(background, "k")), ErrUnavailable)
}

func TestOnlyWaitsOutlastALackOfRoom(t *testing.T) {
	f := newFake(t, 1)
	err := Async(func() error { return ErrorOf(f.TryLock(background, "k")) })
	f.next("Acquire").refuse(codes.ResourceExhausted, "queue_full")
	Fails(t, Receive(t, err), "queue_full", "")

	err = Async(func() error { return ErrorOf(f.Lock(background, "k")) })
	for _, code := range []string{"queue_full", "leases_full", "quota_reached", "too_many_connections"} {
		f.next("Acquire").refuse(codes.ResourceExhausted, code)
	}
	f.next("Acquire").reply(granted)
	Is(t, Receive(t, err), nil)
}

func TestOnlyAWatchThatHasBegunOutlastsItsClusterAndALackOfRoom(t *testing.T) {
	f := newFake(t, 1)
	watch := func(add func(Update) error) error { return f.Watch(background, "k", "1", add) }
	for code, status := range map[string]codes.Code{
		"cursor_of_other_cluster": codes.InvalidArgument, "watches_full": codes.ResourceExhausted,
	} {
		_, err := Collect(watch)
		f.nextWatch("1").refuse(status, code)
		Fails(t, Receive(t, err), code, "")
	}

	updates, _ := Collect(watch)
	stream := f.nextWatch("1")
	stream.event(0, "k", "2")
	stream.refuse(codes.Unavailable, "shutting_down")
	f.nextWatch("2").refuse(codes.ResourceExhausted, "watches_full")
	f.nextWatch("2").refuse(codes.InvalidArgument, "cursor_of_other_cluster")
	f.nextWatch("").refuse(codes.ResourceExhausted, "watches_full")
	f.nextWatch("").page(0, "k", true, "3")
	for _, want := range []string{"@2 +k", "@2 stale", "@3 reset =k"} {
		Equal(t, describe(Receive(t, updates)), want)
	}
}

package leasehold

import (
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"

	pb "leasehold/leaseholdv1"
)

func describe(u Update) string {
	text := "@" + u.Cursor
	if u.Reset {
		text += " reset"
	}
	if u.Stale {
		text += " stale"
	}
	for _, key := range u.Keys {
		text += " =" + key.Key
	}
	for _, event := range u.Events {
		text += " +" + event.Key
	}
	return text
}

func (c *call) event(shard uint32, key, cursor string) {
	c.SendMsg(&pb.WatchResponse{Shard: shard, Cursor: cursor, Events: []*Event{{Key: key}}})
}

func (c *call) page(shard uint32, key string, first bool, cursor string) {
	c.SendMsg(&pb.WatchResponse{Shard: shard, Cursor: cursor, State: &pb.State{First: first, Keys: []*Key{{Key: key}}}})
}

func (f *fake) nextWatch(cursor string) *call {
	f.t.Helper()
	var r pb.WatchRequest
	c := f.next("Watch", &r)
	Equal(f.t, r.Cursor, cursor)
	return c
}

func TestWatchResumesAtTheLastCursorWithoutRepeats(t *testing.T) {
	f := newFake(t, 2)
	updates, err := Collect(func(add func(Update) error) error { return f.WatchPrefix(background, "", "1", add) })
	stream := f.nextWatch("1")
	stream.event(0, "a", "2")
	stream.event(0, "b", "")
	stream.refuse(codes.ResourceExhausted, "too_many_in_flight")
	f.nextWatch("2").drop()
	stream = f.nextWatch("2")
	stream.event(0, "b", "")
	stream.event(0, "c", "3")
	for _, want := range []string{"@2 +a", "@2 stale", "@3 +b +c"} {
		Equal(t, describe(Receive(t, updates)), want)
	}
	stream.refuse(codes.PermissionDenied, "permission_denied")
	Fails(t, Receive(t, err), "permission_denied", "NAME/")
}

func TestStateOfOneShardBecomesAWholeReset(t *testing.T) {
	f := newFake(t, 1)
	updates, _ := Collect(func(add func(Update) error) error { return f.WatchPrefix(background, "", "1", add) })
	f.nextWatch("1").page(1, "partial", true, "2")
	stream := f.nextWatch("")
	stream.page(0, "a", true, "")
	stream.page(1, "outdated", true, "")
	stream.event(1, "outdated", "")
	stream.event(0, "d", "")
	stream.page(1, "b", true, "")
	stream.page(1, "c", false, "3")
	Equal(t, describe(Receive(t, updates)), "@3 reset =a =b =c +d")
}

func TestOutageIsNotAVacancy(t *testing.T) {
	f := newFake(t, 1)
	seen, _ := Collect(func(add func(Observation) error) error { return f.Observe(background, "e", add) })
	stream := f.next("Observe")
	for _, m := range []*pb.ObserveResponse{{}, {NoQuorum: true}, {Leader: &Holder{Token: 7}}} {
		stream.SendMsg(m)
	}
	stream.drop()
	f.next("Observe").drop()
	f.next("Observe").SendMsg(&pb.ObserveResponse{})
	for _, want := range []string{"0 true", "0 false", "7 false", "0 false", "0 true"} {
		o := Receive(t, seen)
		Equal(t, fmt.Sprint(o.Leader.GetToken(), o.Vacant), want)
	}
}

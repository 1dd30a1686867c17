package leasehold

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "leasehold/leaseholdv1"
)

// Campaign waits until this candidate wins the election, in the same way as [Client.Lock].
// Observers then see value, which has up to 4096 bytes. Release the lock to resign. For further
// options, pass [Candidate] to [Client.Lock] or [Client.Run] instead.
func (c *Client) Campaign(ctx context.Context, name string, value []byte) (*Lock, error) {
	return c.Lock(ctx, name, Candidate(value))
}

// Proclaim replaces the value of a leadership from [Client.Campaign] or [Candidate]. Other locks
// keep their value. Concurrent calls take turns.
//
// If the error has OutcomeUnknown, the value may still take effect, even after a later one.
func (l *Lock) Proclaim(ctx context.Context, value []byte) error {
	if !l.want.isCandidate {
		return newError(nil, "bad_combination", "%v keeps its value: use Campaign or Candidate", l)
	}
	call, cancel := l.within(ctx)
	defer cancel()
	err := l.proclaim(call, value)
	e, failed := err.(*Error)
	if failed && e.kind == ErrLost {
		l.lose(e)
	}
	if cause, hasEnded := l.cause().(*Error); failed && hasEnded {
		e.kind, e.Code, e.Message = cause.kind, cause.Code, cause.Message
	}
	return err
}

// proclaim repeats only attempts that had no effect, because a late one could undo the next value.
func (l *Lock) proclaim(ctx context.Context, value []byte) error {
	select {
	case l.proclaiming <- struct{}{}:
		defer func() { <-l.proclaiming }()
	case <-ctx.Done(): // retry reports that
	}
	var unknown *Error
	err := l.client.retry(ctx, false, func(g *gateway) error {
		ctx, cancel := l.client.supervise(ctx, g, l.Key())
		defer cancel()
		_, err := invoke(ctx, g, g.Proclaim, &pb.ProclaimRequest{Handle: l.grant().Handle, Value: value})
		if e, ok := otherClusterIsUnavailable(err).(*Error); ok && e.OutcomeUnknown {
			unknown = e
			return nil
		}
		return err
	})
	if unknown != nil {
		return unknown.blame(ctx)
	}
	return err
}

// An Observation is the state of an election. If Leader is nil and Vacant is false, the state is
// unknown because of an outage, and the previous leader may still be at work.
type Observation struct {
	// Leader is the elected leader, if one is known.
	Leader *Holder
	// Vacant is true if it is certain that nobody leads.
	Vacant bool
}

// Observe calls f with the state of an election, and again after each change. It may skip leaders
// that are already gone. It reconnects and returns in the same way as [Client.Watch].
func (c *Client) Observe(ctx context.Context, name string, f func(Observation) error) error {
	var last proto.Message
	receive := func(m *pb.ObserveResponse) error {
		if proto.Equal(m, last) {
			return nil
		}
		last = proto.Clone(m)
		return f(Observation{Leader: m.Leader, Vacant: m.Leader == nil && !m.NoQuorum})
	}
	return follow(ctx, c, name, &pb.ObserveResponse{NoQuorum: true}, receive, func() {},
		func(ctx context.Context, g *gateway) (grpc.ClientStream, error) {
			return g.Observe(ctx, &pb.ObserveRequest{Name: name})
		})
}

package leasehold

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "leasehold/leaseholdv1"
)

// Campaign waits until this candidate wins the election, in the same way as [Client.Lock].
// Observers then see value, which has up to 4096 bytes. Release the lock to resign.
func (c *Client) Campaign(ctx context.Context, name string, value []byte) (*Lock, error) {
	return c.Lock(ctx, name, Value(value))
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
	return follow(ctx, c, name, &pb.ObserveResponse{NoQuorum: true}, receive,
		func(ctx context.Context, g gateway) (grpc.ClientStream, error) {
			return g.Observe(ctx, &pb.ObserveRequest{Name: name})
		})
}

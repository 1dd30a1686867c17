package leasehold

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc"

	pb "leasehold/leaseholdv1"
)

type (
	// A Key is the state of a key at one moment.
	Key = pb.Key
	// A Holder describes a granted lock: its fencing token, label and value.
	Holder = pb.Holder
	// An Event is a change of a key. Package leaseholdv1 defines the kinds of events.
	Event = pb.Event
)

// An Update is one step of a watch. Apply Reset and Keys first, and then Events.
type Update struct {
	// Reset is true if Keys replaces everything that you know about the watched keys. That happens
	// at the start of a watch without a cursor, and when the cluster cannot supply every change.
	Reset bool
	// Keys lists the watched keys that are in use, if Reset is true. All others are free.
	Keys []*Key
	// Events lists the changes, in order for each key. It is empty if only the cursor has moved.
	Events []*Event
	// Cursor is the position after this update, from which a later watch can resume.
	Cursor string
	// Stale is true while an outage may delay changes. Another update follows the outage.
	Stale bool
}

// Watch calls f with the changes of a key after cursor. If cursor is empty, it begins with the
// key's current state. It resumes by itself when a gateway fails, and repeats no event.
//
// Watch calls f on the caller's goroutine. It returns when ctx ends, f returns an error, the watch
// is refused, or no gateway is reachable for an explicit RetryTimeout. The result is never nil.
func (c *Client) Watch(ctx context.Context, key, cursor string, f func(Update) error) error {
	request := &pb.WatchRequest{Target: &pb.WatchRequest_Key{Key: key}, Cursor: cursor}
	return c.watch(ctx, key, request, f)
}

// WatchPrefix is like [Client.Watch] for all keys with a prefix. Without a cursor, its first update
// with Reset lists those keys. The client's permissions must cover the whole prefix: a tenant
// passes "NAME/" rather than "".
func (c *Client) WatchPrefix(ctx context.Context, prefix, cursor string, f func(Update) error) error {
	request := &pb.WatchRequest{Target: &pb.WatchRequest_Prefix{Prefix: prefix}, Cursor: cursor}
	err := c.watch(ctx, prefix+"-", request, f) // any watched key serves to check a gateway
	if e, ok := err.(*Error); ok && e.Code == "permission_denied" && prefix == "" {
		return newError(nil, e.Code, `%s; a tenant must pass its own prefix, as in "NAME/"`, e.Message)
	}
	return err
}

// maxPending bounds the messages that wait for a cursor, which a shard without quorum can delay.
const maxPending = 1 << 16

// errReopen asks for a new stream.
var errReopen = errors.New("reopen the stream")

// watch holds messages back until one has a cursor, because a resumed stream would repeat them.
func (c *Client) watch(ctx context.Context, key string, request *pb.WatchRequest,
	f func(Update) error) error {
	var pending []*pb.WatchResponse
	cursor, stale := request.Cursor, false // as last reported to f
	receive := func(m *pb.WatchResponse) error {
		if m.State != nil && request.Cursor != "" || len(pending) == maxPending {
			// The caller cannot tell which keys one shard's state replaces, so fetch all shards.
			request.Cursor = ""
			return errReopen
		}
		if m.State.GetFirst() { // a new state supersedes the shard's earlier messages
			sameShard := func(p *pb.WatchResponse) bool { return p.Shard == m.Shard }
			pending = slices.DeleteFunc(pending, sameShard)
		}
		pending = append(pending, m)
		var update Update
		if m.Cursor != "" {
			for _, p := range pending {
				update.Keys = append(update.Keys, p.State.GetKeys()...)
				update.Events = append(update.Events, p.Events...)
			}
			update.Reset = request.Cursor == ""
			pending, cursor, request.Cursor = nil, m.Cursor, m.Cursor
		} else if stale || !m.NoQuorum {
			return nil
		}
		stale = m.NoQuorum
		update.Cursor, update.Stale = cursor, stale
		return f(update)
	}
	open := func(ctx context.Context, g *gateway) (grpc.ClientStream, error) {
		pending = nil
		r := &pb.WatchRequest{Target: request.Target, Cursor: request.Cursor, WithState: true}
		return g.Watch(ctx, r)
	}
	restart := func() { request.Cursor = "" }
	return follow(ctx, c, key, &pb.WatchResponse{NoQuorum: true}, receive, restart, open)
}

// follow passes a stream's messages to receive. When the stream breaks, follow passes the message
// outage, and opens another stream. It calls restart if a new cluster has made the position void.
func follow[M any](ctx context.Context, c *Client, key string, outage *M, receive func(*M) error,
	restart func(), open func(context.Context, *gateway) (grpc.ClientStream, error)) error {
	return c.whileOpen(ctx, func(ctx context.Context) error {
		return followUntilDone(ctx, c, key, outage, receive, restart, open)
	})
}

func followUntilDone[M any](ctx context.Context, c *Client, key string, outage *M, receive func(*M) error,
	restart func(), open func(context.Context, *gateway) (grpc.ClientStream, error)) error {
	var stop error // from receive; retry must not take it for a failure of the stream
	hasBegun := false
	read := func(g *gateway) error {
		defer g.use()()
		ctx, cancel := c.supervise(ctx, g, key)
		defer cancel()
		token := g.token.of(ctx)
		stream, err := open(withoutMetadata(ctx), g)
		if err != nil {
			return g.translate(err, nil, false)
		}
		for stop == nil {
			m := new(M)
			if err := stream.RecvMsg(m); err != nil {
				return g.token.retryWithNew(token, g.translate(err, stream.Trailer(), true))
			}
			hasBegun, stop = true, receive(m)
		}
		return nil
	}
	attempt := func(g *gateway) error {
		err := read(g)
		if e, ok := err.(*Error); ok && hasBegun {
			if e.Code == "cursor_of_other_cluster" {
				restart()
				e.kind = ErrUnavailable
			} else if e.lacksRoom() {
				e.kind = ErrUnavailable
			}
		}
		if errors.Is(err, ErrUnavailable) && !ended(ctx) && c.gateways.open.Err() == nil {
			if stop = receive(outage); stop != nil {
				return nil
			}
		}
		return err
	}
	for {
		if err := c.retry(ctx, true, attempt); stop != errReopen {
			return cmp.Or(stop, err)
		}
		stop = nil
	}
}

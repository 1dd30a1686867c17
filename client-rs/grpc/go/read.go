package leasehold

import (
	"context"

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

// Get reads a key, including every change that was acknowledged before the call.
func (c *Client) Get(ctx context.Context, key string) (*Key, error) {
	state, err := read(ctx, c, pb.LocksClient.Get, &pb.GetRequest{Key: key})
	return state, err.orNil()
}

// List returns the keys with this prefix that are held or waited for, in byte order. It reads
// them in pages, so the result is not a snapshot. The client's permissions must cover the whole
// prefix: a tenant passes "NAME/" rather than "".
func (c *Client) List(ctx context.Context, prefix string) ([]*Key, error) {
	var keys []*Key
	for after := ""; ; after = keys[len(keys)-1].Key {
		page, err := read(ctx, c, pb.LocksClient.List, &pb.ListRequest{Prefix: prefix, After: after, Limit: 256})
		if err != nil {
			return nil, withPrefixHint(err, prefix)
		}
		keys = append(keys, page.Keys...)
		if !page.More || len(page.Keys) == 0 {
			return keys, nil
		}
	}
}

func read[Q, R any](ctx context.Context, c *Client, m method[Q, R], request Q) (R, *Error) {
	limited, cancel := c.limit(ctx)
	defer cancel()
	reply, err := hedge(limited, c, (*Error).transient, func(ctx context.Context, g gateway) (R, *Error) {
		return invoke(ctx, g, m, request)
	})
	return reply, c.explain(ctx, err)
}

func withPrefixHint(err error, prefix string) error {
	if e, ok := err.(*Error); ok && e.Code == "permission_denied" && prefix == "" {
		return newError(nil, e.Code, `%s; the empty prefix covers all tenants, so pass your own, as in "NAME/"`, e.Message)
	}
	return err
}

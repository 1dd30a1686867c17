package leasehold

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "leasehold/leaseholdv1"
)

const (
	// maxLead limits how long before a deadline the cluster ends a wait.
	maxLead = 250 * time.Millisecond
	// withdrawOnClose limits how long Close waits for a withdrawal.
	withdrawOnClose = 2 * time.Second
)

// A request is a want under one id. A gateway recognises a retry only if no field has changed.
//
// An id is never sent again after its withdrawal has begun, which could end the later grant.
type request struct {
	*want
	id, label string
	wait      *durationpb.Duration
}

// newRequest returns a request with a new id. The cluster ends the wait just before the deadline,
// so that the outcome is known.
func (c *Client) newRequest(ctx context.Context, w *want) request {
	var id [16]byte
	rand.Read(id[:]) // never fails
	r := request{want: w, id: hex.EncodeToString(id[:]), label: c.config.Label}
	deadline, _ := ctx.Deadline() // without one, left is negative
	if left := time.Until(deadline); w.isTry {
		r.wait = durationpb.New(0)
	} else if 2*time.Millisecond < left && left < 24*time.Hour {
		r.wait = durationpb.New(left - min(left/10, maxLead))
	}
	return r
}

func (r request) send(ctx context.Context, g *gateway) (*pb.Grant, error) {
	ttl, delay := durationpb.New(r.ttl), durationpb.New(r.lockDelay)
	if r.isCandidate {
		return invoke(ctx, g, g.Campaign, &pb.CampaignRequest{
			Name: r.key, Value: r.value,
			Ttl: ttl, Wait: r.wait, LockDelay: delay, RequestId: r.id, Label: r.label,
		})
	}
	return invoke(ctx, g, g.Acquire, &pb.AcquireRequest{
		Key: r.key, Value: r.value, Mode: r.mode, Permits: r.permits, Limit: r.limit, MinHold: r.hasMinHold,
		Ttl: ttl, Wait: r.wait, LockDelay: delay, RequestId: r.id, Label: r.label,
	})
}

// withdraw ends a request's wait or grant at g, and reports whether it has. Only g knows the id, so
// it is asked until a grant would have expired.
func (c *Client) withdraw(g *gateway, r request) bool {
	defer g.use()()
	ctx, cancel := context.WithTimeout(context.Background(), r.ttl)
	defer cancel()
	defer context.AfterFunc(c.open, func() { time.AfterFunc(withdrawOnClose, cancel) })()
	for pause := firstPause; ; pause = min(2*pause, c.pace.longestPause()) {
		_, err := invoke(ctx, g, g.Withdraw, &pb.WithdrawRequest{RequestId: r.id})
		e, failed := err.(*Error)
		if !failed {
			return true
		}
		isHopeless := e.kind != ErrUnavailable || isUnimplemented(e) || !e.reached && c.open.Err() != nil
		if isHopeless || !sleep(ctx, pause) {
			return false
		}
	}
}

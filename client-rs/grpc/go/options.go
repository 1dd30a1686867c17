package leasehold

import (
	"time"

	pb "leasehold/leaseholdv1"
)

// A LockOption changes what [Client.Lock], [Client.TryLock] or [Client.Run] asks for.
type LockOption struct{ apply func(*want) error }

// A want is what a caller asks for.
type want struct {
	key             string
	isTry           bool
	isCandidate     bool
	mode            pb.Mode
	permits, limit  uint32
	value           []byte
	ttl             time.Duration
	hasMinHold      bool // which is the TTL
	lockDelay       time.Duration
	progressTimeout time.Duration // 0 for none
}

// Shared asks for a lock that admits other shared holders, but no exclusive one.
func Shared() LockOption {
	return LockOption{func(w *want) error {
		w.mode = pb.Mode_MODE_SHARED
		return nil
	}}
}

// Permits asks for count permits of a semaphore that has capacity permits, at most 1024. All
// callers must state the same capacity.
func Permits(count, capacity uint32) LockOption {
	return LockOption{func(w *want) error {
		if count == 0 || capacity == 0 { // for a count of 0, a gateway would grant one permit
			return newError(nil, "permits_out_of_range", "the count and the capacity must be at least 1")
		}
		w.mode, w.permits, w.limit = pb.Mode_MODE_PERMITS, count, capacity
		return nil
	}}
}

// Value attaches up to 4096 bytes that readers of the key see, such as the holder's address.
func Value(value []byte) LockOption {
	return LockOption{func(w *want) error {
		w.value = value
		return nil
	}}
}

// Candidate asks for the leadership of an election, as [Client.Campaign] does. It is an exclusive
// lock whose value [Lock.Proclaim] can change.
func Candidate(value []byte) LockOption {
	return LockOption{func(w *want) error {
		w.isCandidate, w.value = true, value
		return nil
	}}
}

// MinHold keeps the key taken for at least d after the grant, 1 s to 24 h, even if the lock is
// released earlier or this process dies. So a short job that several machines start at about the
// same time runs once. Up to ten minutes, d is also the lock's TTL.
func MinHold(d time.Duration) LockOption {
	return LockOption{func(w *want) error {
		if d < time.Second || d > 24*time.Hour {
			return newError(nil, "ttl_out_of_range", "a minimum hold must be 1s to 24h, not %v", d)
		}
		w.ttl, w.hasMinHold = d, true
		return nil
	}}
}

// LockDelay keeps the key taken for d, at most 60 s, after the lock is lost or abandoned. It is for
// resources that cannot check fencing tokens. No delay follows a release.
func LockDelay(d time.Duration) LockOption {
	return LockOption{func(w *want) error {
		if d < 0 || d > time.Minute {
			return newError(nil, "delay_out_of_range", "a lock-delay must be 0s to 1m, not %v", d)
		}
		w.lockDelay = (d + time.Millisecond - 1).Truncate(time.Millisecond) // the cluster's unit
		return nil
	}}
}

// WithProgressTimeout renews the lock only if [Lock.Progress] was called within the last d, which is
// at least 100 ms. So a holder that is stuck loses the lock within d plus the TTL.
func WithProgressTimeout(d time.Duration) LockOption {
	return LockOption{func(w *want) error {
		if d < 100*time.Millisecond {
			return newError(nil, "invalid_config", "a progress timeout must be at least 100ms, not %v", d)
		}
		w.progressTimeout = d
		return nil
	}}
}

func (w *want) apply(options []LockOption) error {
	for _, option := range options {
		if option.apply == nil {
			continue
		}
		if err := option.apply(w); err != nil {
			return err
		}
	}
	if w.isCandidate && (w.mode != pb.Mode_MODE_EXCLUSIVE || w.hasMinHold) {
		return newError(nil, "bad_combination", "a candidate cannot have Shared, Permits or MinHold")
	}
	return nil
}

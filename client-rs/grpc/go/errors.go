package leasehold

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// Test for these conditions with [errors.Is].
var (
	// ErrHeld means that TryLock would have had to wait.
	ErrHeld = errors.New("leasehold: the lock is taken")
	// ErrLost means that a lock has ended or could not be renewed in time. Stop its work.
	ErrLost = errors.New("leasehold: the lock was lost")
	// ErrReleased means that Release or Abandon was called.
	ErrReleased = errors.New("leasehold: the lock was released")
	// ErrClosed means that Close was called.
	ErrClosed = errors.New("leasehold: the client is closed")
	// ErrUnavailable means that the gateways or the cluster could not be reached in time.
	ErrUnavailable = errors.New("leasehold: the cluster is unavailable")
)

// Error is the type of every error that this package creates. Retrieve it with [errors.As].
type Error struct {
	// Code is a stable name from the manual's list of errors, such as "permission_denied".
	Code string
	// Message describes the failure. Its wording may change.
	Message string
	// OutcomeUnknown is true if the request may have taken effect, and false if it did not.
	// A lock that was granted without the caller's knowledge is given back, or expires.
	OutcomeUnknown bool

	kind     error
	status   codes.Code
	reached  bool // the request was handed to a connection that may lead to a gateway
	answered bool // the error comes from a gateway rather than from gRPC
	askAgain bool // the gateway may have a grant whose reply was lost, which no other can repeat
	wasSlow  bool // the attempt has taken long enough, so the next needs no pause

	interrupts bool // as the cause of a lock's end: its work may have writes in flight
}

// Error returns the message and the code.
func (e *Error) Error() string { return fmt.Sprintf("leasehold: %s (%s)", e.Message, e.Code) }

// Unwrap returns the matching Err variable, the error of the context that ended the call, or nil.
func (e *Error) Unwrap() error { return e.kind }

func newError(kind error, code, format string, args ...any) *Error {
	return &Error{Code: code, Message: fmt.Sprintf(format, args...), kind: kind}
}

// blame attributes unavailability to ctx if that has ended. The message keeps the last failure.
func (e *Error) blame(ctx context.Context) error {
	if e.kind == ErrUnavailable && ended(ctx) {
		e.kind, e.Code = ctx.Err(), "deadline"
		if e.kind == context.Canceled {
			e.Code = "cancelled"
		}
	}
	return e
}

func ended(ctx context.Context) bool {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= 0 {
		<-ctx.Done() // gRPC can notice a deadline before the context does
	}
	return ctx.Err() != nil
}

func errClosed() *Error { return newError(ErrClosed, "cancelled", "the client is closed") }

// abandoned returns the error for a request that the client no longer waits for.
func (g *gateway) abandoned(kind error, code, why string) *Error {
	e := newError(kind, code, "gateway %v: %s", g.route, why)
	e.reached, e.OutcomeUnknown = true, true
	return e
}

func (g *gateway) unanswered() *Error {
	e := g.abandoned(ErrUnavailable, "deadline", "no answer")
	e.wasSlow = true
	return e
}

// stranger returns the error for a reply that no gateway would give. The address may have passed to
// another service, so the reply says nothing about the lock.
func (g *gateway) stranger(reply string) *Error {
	e := newError(ErrUnavailable, "unreachable", "gateway %v: unexpected reply: %s", g.route, reply)
	e.OutcomeUnknown = true // a proxy may have passed the request on
	return e
}

// translate converts the error of a gRPC call.
func (g *gateway) translate(err error, trailer metadata.MD, sent bool) error {
	s, code := status.Convert(err), trailer.Get("leasehold-code")
	e := newError(nil, "internal", "gateway %v: %s", g.route, s.Message())
	e.reached, e.OutcomeUnknown, e.answered = sent, sent, len(code) > 0
	switch {
	case s.Code() == codes.Aborted && e.answered:
		e.kind = ErrHeld
	case s.Code() == codes.NotFound && e.answered:
		e.kind = ErrLost
	case s.Code() == codes.DeadlineExceeded:
		e.kind, e.Code = ErrUnavailable, "deadline"
	case s.Code() == codes.Unavailable, s.Code() == codes.Canceled, err == io.EOF,
		s.Code() == codes.Internal && strings.Contains(s.Message(), "RST_STREAM"): // from a proxy
		e.kind, e.Code = ErrUnavailable, "unreachable"
	case s.Code() == codes.Internal && strings.Contains(s.Message(), "invalid UTF-8"):
		e.Code, e.OutcomeUnknown = "malformed", false
	case s.Code() == codes.OutOfRange:
		e.Code, e.OutcomeUnknown = "frame_too_large", false
	case sent && !e.answered && s.Code() != codes.ResourceExhausted: // gRPC's limit on a message
		e = g.stranger(s.Message())
	}
	e.status = s.Code()
	if e.answered {
		e.Code = code[0]
		e.Message = strings.Replace(e.Message, ": "+e.Code+": ", ": ", 1)
		e.OutcomeUnknown = strings.Join(trailer.Get("leasehold-applied"), "") != "no"
	}
	if e.Code == "too_many_in_flight" { // also ends a stream that was read too slowly
		e.kind = ErrUnavailable
	}
	return e
}

// isUnimplemented reports whether a gateway is too old for the method that was called.
func isUnimplemented(err error) bool {
	e, ok := err.(*Error)
	return ok && e.status == codes.Unimplemented
}

// otherClusterIsUnavailable makes a call with a handle move on from a gateway of another cluster.
func otherClusterIsUnavailable(err error) error {
	if e, ok := err.(*Error); ok && e.Code == "wrong_cluster" {
		e.kind = ErrUnavailable
	}
	return err
}

// lacksRoom reports whether a quota or a limit is reached, which waits and running watches outlast.
func (e *Error) lacksRoom() bool { return e.answered && e.status == codes.ResourceExhausted }

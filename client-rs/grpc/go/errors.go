package leasehold

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// Test for these conditions with [errors.Is].
var (
	// ErrHeld means that TryLock would have had to wait.
	ErrHeld = errors.New("leasehold: the lock is taken")
	// ErrLost means that a lock has ended or could not be renewed in time. Stop its work.
	ErrLost = errors.New("leasehold: the lock was lost")
	// ErrReleased means that Release was called.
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
	// A lock that was granted without the caller's knowledge expires after its TTL.
	OutcomeUnknown bool

	kind     error
	sent     bool // the request was handed to a connection
	answered bool // the error comes from a gateway rather than from gRPC
	askAgain bool // the gateway may have a grant whose reply was lost, which no other can repeat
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

// abandoned returns the error for a request that the client no longer waits for.
func (g gateway) abandoned(kind error, code, why string) error {
	e := newError(kind, code, "gateway %s: %s", g.address, why)
	e.sent, e.OutcomeUnknown = true, true
	return e
}

// translate converts the error of a gRPC call.
func (g gateway) translate(err error, trailer metadata.MD, sent bool) error {
	s := status.Convert(err)
	e := newError(nil, "internal", "gateway %s: %s", g.address, s.Message())
	e.sent, e.OutcomeUnknown = sent, sent
	switch {
	case g.conn.GetState() == connectivity.Shutdown:
		e.kind, e.Code, e.Message = ErrClosed, "cancelled", "the client is closed"
	case s.Code() == codes.Aborted:
		e.kind = ErrHeld
	case s.Code() == codes.NotFound:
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
	}
	if code := trailer.Get("leasehold-code"); len(code) > 0 {
		e.Code, e.answered = code[0], true
		e.Message = strings.Replace(e.Message, ": "+e.Code+": ", ": ", 1)
		e.OutcomeUnknown = strings.Join(trailer.Get("leasehold-applied"), "") != "no"
	}
	if e.Code == "too_many_in_flight" { // also ends a stream that was read too slowly
		e.kind = ErrUnavailable
	}
	return e
}

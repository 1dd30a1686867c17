package leasehold

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	pb "leasehold/leaseholdv1"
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
	status   codes.Code
	sent     bool // the request was handed to a connection
	answered bool // the error comes from a gateway rather than from gRPC
}

// Error returns the message and the code.
func (e *Error) Error() string { return fmt.Sprintf("leasehold: %s (%s)", e.Message, e.Code) }

// Unwrap returns the matching Err variable, the error of the context that ended the call, or nil.
func (e *Error) Unwrap() error { return e.kind }

func newError(kind error, code, format string, args ...any) *Error {
	return &Error{Code: code, Message: fmt.Sprintf(format, args...), kind: kind}
}

func closedError() *Error { return newError(ErrClosed, "cancelled", "the client is closed") }

func (e *Error) transient() bool { return e.kind == ErrUnavailable }

// orNil avoids a non-nil error that holds a nil pointer.
func (e *Error) orNil() error {
	if e == nil {
		return nil
	}
	return e
}

// A method is a unary method of the service, such as pb.LocksClient.Get.
type method[Q, R any] func(pb.LocksClient, context.Context, Q, ...grpc.CallOption) (R, error)

// invoke makes one call at one gateway.
func invoke[Q, R any](ctx context.Context, g gateway, m method[Q, R], request Q) (R, *Error) {
	var trailer metadata.MD
	var remote peer.Peer
	reply, err := m(g, withoutMetadata(ctx), request, grpc.Trailer(&trailer), grpc.Peer(&remote))
	if err != nil {
		return reply, g.translate(err, trailer, remote.Addr != nil)
	}
	return reply, nil
}

// withoutMetadata keeps credentials that are meant for other services from reaching a gateway.
func withoutMetadata(ctx context.Context) context.Context {
	return metadata.NewOutgoingContext(ctx, nil)
}

// translate converts the error of a gRPC call.
func (g gateway) translate(err error, trailer metadata.MD, sent bool) *Error {
	s := status.Convert(err)
	e := newError(nil, "internal", "gateway %s: %s", g.address, s.Message())
	e.status, e.sent, e.OutcomeUnknown = s.Code(), sent, sent
	switch {
	case e.status == codes.Aborted:
		e.kind = ErrHeld
	case e.status == codes.NotFound:
		e.kind = ErrLost
	case e.status == codes.DeadlineExceeded:
		e.kind, e.Code = ErrUnavailable, "deadline"
	case e.status == codes.Unavailable, e.status == codes.Canceled, err == io.EOF,
		e.status == codes.Internal && strings.Contains(s.Message(), "RST_STREAM"): // from a proxy
		e.kind, e.Code = ErrUnavailable, "unreachable"
	case e.status == codes.Internal && strings.Contains(s.Message(), "invalid UTF-8"):
		e.Code, e.OutcomeUnknown = "malformed", false
	case e.status == codes.OutOfRange:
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

// explain attributes a transient failure to Close or to the caller's context, if either of them
// cut the retries short. The message keeps the last failure.
func (c *Client) explain(ctx context.Context, e *Error) *Error {
	if e == nil || !e.transient() {
		return e
	}
	switch err := contextError(ctx); {
	case c.isClosing():
		closed := closedError()
		closed.OutcomeUnknown = e.OutcomeUnknown
		return closed
	case err == context.Canceled:
		e.kind, e.Code = context.Canceled, "cancelled"
	case err != nil:
		e.kind, e.Code = err, "deadline"
	}
	return e
}

func contextError(ctx context.Context) error {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= 0 {
		<-ctx.Done() // gRPC can notice a deadline before the context does
	}
	return ctx.Err()
}

package leasehold

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
)

func TestConnectionsHaveAShortRetransmissionTimeout(t *testing.T) {
	var dialed atomic.Value
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err == nil {
			dialed.Store(conn)
		}
		return conn, err
	}
	newFake(t, 1, func(config *Config) { config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(dial)} })
	var micros int
	var err error
	Must(dialed.Load().(*net.TCPConn).SyscallConn()).Control(func(fd uintptr) {
		micros, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, tcpRtoMinUs)
	})
	if err != nil {
		t.Skip("the kernel lacks the option:", err)
	}
	// The kernel rounds up to its ticks.
	if micros > 54_000 {
		t.Fatal("the timeout in microseconds is", micros)
	}
}

package leasehold

import (
	"context"
	"net"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc/credentials"
)

// Socket options of Linux 6.15.
const (
	tcpRtoMinUs    = 45
	tcpDelackMaxUs = 46
)

// The timeout stays above the 40 ms for which older kernels delay an acknowledgement.
const retransmitAfterUs, acknowledgeWithinUs = 50_000, 5_000

// withShortRetransmission lowers TCP's minimum retransmission timeout before each handshake. A dialer
// could do that too, but would turn off gRPC's support for proxies.
func withShortRetransmission(security credentials.TransportCredentials) credentials.TransportCredentials {
	return shortRetransmission{security}
}

type shortRetransmission struct {
	credentials.TransportCredentials
}

func (s shortRetransmission) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if tcp, ok := conn.(*net.TCPConn); ok {
		if raw, err := tcp.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { shortenRetransmission(int(fd)) })
		}
	}
	return s.TransportCredentials.ClientHandshake(ctx, authority, conn)
}

// shortenRetransmission keeps a lower setting of the machine, and does nothing on older kernels.
func shortenRetransmission(fd int) {
	if present, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, tcpRtoMinUs); err == nil && present > retransmitAfterUs {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, tcpRtoMinUs, retransmitAfterUs)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, tcpDelackMaxUs, acknowledgeWithinUs)
	}
}

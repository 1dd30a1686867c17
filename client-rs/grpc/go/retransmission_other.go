//go:build !linux

package leasehold

import "google.golang.org/grpc/credentials"

// withShortRetransmission has no effect on this system.
func withShortRetransmission(security credentials.TransportCredentials) credentials.TransportCredentials {
	return security
}

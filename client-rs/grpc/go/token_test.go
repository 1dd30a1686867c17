package leasehold

import (
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	pb "leasehold/leaseholdv1"
)

func TestTheAccessTokenFollowsItsFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	write := func(token string) { Is(t, os.WriteFile(file, []byte(token), 0o600), nil) }
	write("")
	Fails(t, ErrorOf(Connect(background, Config{AccessTokenFile: file})), "invalid_config", "one line")
	Fails(t, (&Config{AccessToken: "a", AccessTokenFile: file}).complete(), "invalid_config", "only one")
	write("first\n")
	f := newFake(t, 1, func(c *Config) { c.AccessTokenFile = file })
	get := func() <-chan error { return Async(func() error { return ErrorOf(f.Get(background, "k")) }) }
	sent := func(c *call) string { return metadata.ValueFromIncomingContext(c.Context(), "authorization")[0] }

	write("")
	err, refused := get(), f.next("Get")
	Equal(t, sent(refused), "Bearer first")
	refused.refuse(codes.Unauthenticated, "identity_refused")
	Fails(t, Receive(t, err), "identity_refused", "")

	err, refused = get(), f.next("Get")
	write("second")
	refused.refuse(codes.Unauthenticated, "identity_refused")
	again := f.next("Get")
	Equal(t, sent(again), "Bearer second")
	again.reply(&pb.Key{})
	Is(t, Receive(t, err), nil)

	write("third")
	Eventually(t, func() bool { return f.gateways.first().token.of(background) == "third" })
}

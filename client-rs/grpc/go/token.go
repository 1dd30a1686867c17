package leasehold

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxTokenFile = 4096 // bytes; no node accepts a token of this length
	rereadAfter  = 2 * time.Second
	// The pause doubles up to this while the cluster refuses the token in the file.
	maxRereadAfter = 16 * time.Second
)

// An accessToken is sent with every call. A new one from its file takes over when the cluster has
// accepted that, or has refused the old one. So a file that is half written does no harm.
type accessToken struct {
	file      string // empty unless it can be read again
	current   atomic.Value
	replacing sync.Mutex
}

// onTrial is the key of a context's value that replaces the current token.
type onTrial struct{}

func newAccessToken(config Config) (*accessToken, error) {
	t, file := new(accessToken), config.AccessTokenFile
	if file == "" {
		t.current.Store(config.AccessToken)
		return t, nil
	}
	token, err := readToken(file)
	if err != nil {
		return nil, newError(err, "invalid_config", "the access token %s: %v", file, err)
	}
	t.current.Store(token)
	if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() { // a pipe is read once
		t.file, _ = filepath.Abs(file)
	}
	return t, nil
}

func readToken(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, maxTokenFile))
	token := strings.TrimSpace(string(content))
	if err == nil && (token == "" || len(content) == maxTokenFile || strings.Contains(token, "\n")) {
		err = errors.New("the file must have one line, and less than 4096 bytes")
	}
	return token, err
}

// of returns the token for a call.
func (t *accessToken) of(ctx context.Context) string {
	if token, ok := ctx.Value(onTrial{}).(string); ok {
		return token
	}
	return t.current.Load().(string)
}

func (t *accessToken) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + t.of(ctx)}, nil
}

func (*accessToken) RequireTransportSecurity() bool { return false }

// retryWithNew makes a call try again if the token that it sent was refused, and there is a new one.
func (t *accessToken) retryWithNew(sent string, err error) error {
	e, ok := err.(*Error)
	if !ok || e.Code != "identity_refused" || t.file == "" {
		return err
	}
	t.replacing.Lock()
	defer t.replacing.Unlock()
	if t.current.Load() == sent {
		if token, err := readToken(t.file); err == nil {
			t.current.Store(token)
		}
	}
	if t.current.Load() != sent {
		e.kind = ErrUnavailable
	}
	return e
}

// followTokenFile changes to a new token while the old one still works.
func (c *Client) followTokenFile(t *accessToken) {
	for pause := rereadAfter; sleep(c.open, pause); {
		old := t.of(c.open)
		token, err := readToken(t.file)
		if err != nil || token == old {
			pause = rereadAfter
		} else if c.probe(context.WithValue(c.open, onTrial{}, token)) == nil {
			t.current.CompareAndSwap(old, token)
			pause = rereadAfter
		} else {
			pause = min(2*pause, maxRereadAfter)
		}
	}
}

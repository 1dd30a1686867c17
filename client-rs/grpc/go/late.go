package leasehold

import "sync"

// lateReleases holds the connections that releases share after Close, which leaves none behind.
type lateReleases struct {
	token *accessToken

	mu     sync.Mutex
	users  int
	client *Client // while there are users
}

// reconnected runs a release of a closed client on connections that end with the last such release.
func (c *Client) reconnected(release func(*Client) error) error {
	client, err := c.late.join(c)
	if err != nil {
		return err
	}
	defer c.late.leave()
	return release(client)
}

func (l *lateReleases) join(closed *Client) (*Client, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.users == 0 {
		gateways, err := openGateways(closed.config, closed.pace, l.token)
		if err != nil {
			return nil, err
		}
		l.client = &Client{
			config: closed.config, now: closed.now, pace: closed.pace, scouts: closed.scouts, gateways: gateways,
		}
	}
	l.users++
	return l.client, nil
}

func (l *lateReleases) leave() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.users--; l.users == 0 {
		l.client.gateways.close()
		l.client = nil
	}
}

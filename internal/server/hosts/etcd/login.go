package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
)

// forgetToken drops a token that etcd has refused. Once its authentication is disabled, etcd 3.4 refuses
// all tokens and logins, and serves only requests without a token.
func (c *client) forgetToken(refused string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.token == refused {
		c.token = ""
	}
}

// Password returns the password that is in use.
func (s *Election) Password() string { return s.client.currentPassword() }

func (c *client) currentPassword() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.password
}

// logIn obtains a new token. It tries the known password first, so that a failover needs no disk, and the
// file may change before etcd does.
func (c *client) logIn(ctx context.Context, endpoint string) (string, error) {
	token, err := c.authenticate(ctx, endpoint, c.currentPassword())
	if refused, ok := errors.AsType[*serverError](err); ok && refused.Code == codeInvalid {
		if password := c.newPassword(ctx); password != "" {
			return c.authenticate(ctx, endpoint, password)
		}
	}
	return token, err
}

// adoptNewPassword changes to a new password if etcd accepts it. Tokens can outlast their password, so
// there may be no other login for months.
func (c *client) adoptNewPassword(ctx context.Context, endpoint string) {
	if password := c.newPassword(ctx); password != "" {
		_, _ = c.authenticate(ctx, endpoint, password) // the host's checks report a password that is not in use
	}
}

// newPassword returns the result of [Options.RereadPassword], or "" if that fails or is in use already.
func (c *client) newPassword(ctx context.Context) string {
	if c.opts.RereadPassword == nil {
		return ""
	}
	password, err := c.opts.RereadPassword(ctx)
	if err != nil || password == c.currentPassword() {
		return ""
	}
	return password
}

// authenticate obtains a token with password, and keeps both.
func (c *client) authenticate(ctx context.Context, endpoint, password string) (string, error) {
	body, err := json.Marshal(map[string]string{"name": c.opts.User, "password": password})
	if err != nil {
		return "", err
	}
	response, err := c.read(ctx, endpoint, "auth/authenticate", "", body)
	if err != nil {
		return "", fmt.Errorf("log in as %s: %w", c.opts.User, err)
	}
	var got struct {
		Token string `json:"token"`
	}
	if err := json.Unmarshal(response, &got); err != nil || got.Token == "" {
		return "", fmt.Errorf("log in as %s: the response has no token", c.opts.User)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.token = got.Token
	c.password = password
	return got.Token, nil
}

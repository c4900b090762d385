package config

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/zeoraid/raidstorage/internal/access/secretfile"
)

// Limits of a token's length. A random token of the minimum length cannot be guessed.
const (
	minToken = 16
	maxToken = 1024
)

// ReadToken reads the admin API token from the file at path. The token is a single word. To create one,
// run:
//
//	(umask 077; head -c 24 /dev/urandom | base64 > FILE)
func ReadToken(path string) (string, error) {
	text, err := secretfile.Read(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", fmt.Errorf("%w; to create a token, run: (umask 077; head -c 24 /dev/urandom | base64 > %s)", err, path)
	case err != nil:
		return "", err
	}
	token := strings.TrimSpace(text)
	switch {
	case strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }):
		return "", fmt.Errorf("%s: the token must be a single word of ASCII characters", path)
	case len(token) < minToken || len(token) > maxToken:
		return "", fmt.Errorf("%s: the token must have %d to %d characters, but has %d", path, minToken, maxToken, len(token))
	}
	return token, nil
}

// ReadPassword returns the first line of the file at path, which must not be empty. Spaces are part
// of the password.
func ReadPassword(path string) (string, error) {
	text, err := secretfile.ReadUntrimmed(path)
	if err != nil {
		return "", err
	}
	password, _, _ := strings.Cut(text, "\n")
	if password == "" {
		return "", fmt.Errorf("%s: the first line is empty; it must contain the password", path)
	}
	return password, nil
}

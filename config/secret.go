package config

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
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
	f, err := os.Open(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", fmt.Errorf("%w; to create a token, run: (umask 077; head -c 24 /dev/urandom | base64 > %s)", err, path)
	case err != nil:
		return "", err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxToken+2)) // allow for a line break
	if err != nil {
		return "", err
	}
	token := strings.TrimSpace(strings.TrimPrefix(string(text), "\ufeff"))
	switch {
	case strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }):
		return "", fmt.Errorf("%s: the token must be a single word of ASCII characters", path)
	case len(token) < minToken || len(token) > maxToken:
		return "", fmt.Errorf("%s: the token must have %d to %d characters, but has %d", path, minToken, maxToken, len(token))
	}
	return token, nil
}

// ReadPassword returns the first line of the file at path, which must not be empty.
func ReadPassword(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxPassword))
	if err != nil {
		return "", err
	}
	password, _, _ := strings.Cut(string(text), "\n")
	password = strings.TrimSuffix(password, "\r")
	if password == "" {
		return "", fmt.Errorf("%s: the first line is empty; it must contain the password", path)
	}
	return password, nil
}

// maxPassword exceeds the length of any real password.
const maxPassword = 4096

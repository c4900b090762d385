package admin

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"strings"
)

// target is where a Client asks.
type target struct {
	url    *url.URL
	socket string // the path of a Unix socket, "" for others
}

// targetHint says what a Client takes.
const targetHint = "specify the admin address as HOST:PORT, as PORT for this machine, or as the path of a Unix socket"

// parseTarget reads a Client's URL.
func parseTarget(s string) (target, error) {
	if path, ok := strings.CutPrefix(s, "unix:"); ok {
		return socketTarget(strings.TrimPrefix(path, "//"))
	}
	if strings.Contains(s, "://") {
		u, err := url.Parse(s)
		if err == nil && (u.Scheme != "http" && u.Scheme != "https" || u.Host == "") {
			err = errors.New("the URL must have the form http://HOST:PORT")
		}
		return target{url: u}, err
	}
	s = strings.TrimSuffix(s, "/")
	if strings.Contains(s, "/") {
		return socketTarget(s)
	}
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		host, port = "", s
		if strings.ContainsFunc(s, func(r rune) bool { return r < '0' || r > '9' }) {
			return target{}, fmt.Errorf("%q has no port", s)
		}
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return target{}, fmt.Errorf("invalid port %q", port)
	}
	if host == "" {
		host = "127.0.0.1"
	}
	return target{url: &url.URL{Scheme: "http", Host: net.JoinHostPort(host, port)}}, nil
}

func socketTarget(path string) (target, error) {
	if path == "" {
		return target{}, errors.New("the socket path is missing")
	}
	return target{url: &url.URL{Scheme: "http", Host: "localhost"}, socket: path}, nil
}

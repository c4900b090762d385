package config

import (
	"cmp"
	"fmt"
	"net"
	"strconv"
	"strings"
)

// ParseAddress parses a listen address like ZConfig's socket-binding-address: "host:port", ":port", "port",
// "[IPv6]:port", an IPv6 address or host name without a port, or the path of a Unix socket, which must
// contain a slash. It returns an [*Error] if s is invalid.
func ParseAddress(s string) (Address, error) { return asError(parseAddress(strip(s), "")) }

// ParseAdminAddress parses the address of the admin API. It works like [ParseAddress], except that the
// default host is 127.0.0.1. It also accepts the forms that admin clients use: "unix:PATH" and
// "http://HOST:PORT".
func ParseAdminAddress(s string) (Address, error) { return asError(parseAdminAddress(strip(s))) }

func asError(a Address, err error) (Address, error) {
	if err != nil {
		return Address{}, &Error{Faults: []Fault{{Message: err.Error()}}}
	}
	return a, nil
}

func parseAdminAddress(s string) (Address, error) {
	if path, ok := strings.CutPrefix(s, "unix:"); ok {
		if path = strings.TrimPrefix(path, "//"); path == "" {
			return Address{}, fmt.Errorf("the path of the socket is missing")
		}
		return Address{Path: path}, nil
	}
	if rest, ok := strings.CutPrefix(s, "http://"); ok {
		s = strings.TrimSuffix(rest, "/")
	}
	return parseAddress(s, "127.0.0.1")
}

// parseAddress parses an address whose host defaults to defaultHost.
func parseAddress(s, defaultHost string) (Address, error) {
	if s == "" {
		return Address{}, fmt.Errorf("the address is empty")
	}
	if strings.Contains(s, "/") {
		return Address{Path: s}, nil
	}
	host, port, err := splitAddress(s)
	if err != nil {
		return Address{}, err
	}
	if strings.ContainsFunc(host, isSpace) {
		return Address{}, fmt.Errorf("%s is not a valid host name", quote(host))
	}
	return Address{Host: cmp.Or(lower(host), defaultHost), Port: port}, nil
}

func splitAddress(s string) (host string, port int, err error) {
	i := strings.LastIndexByte(s, ':')
	if i < 0 {
		if n, err := parseInt(s); err == nil {
			port, err := checkPort(n)
			return "", port, err
		}
		return s, 0, nil
	}
	host, text := s[:i], s[i+1:]
	inner, bracketed := trimBrackets(host)
	switch {
	case bracketed:
		host = inner
	case strings.Contains(host, ":"): // an IPv6 address without a port
		host, text = s, ""
		if inner, ok := trimBrackets(s); ok {
			host = inner
		}
	}
	if text == "" {
		return host, 0, nil
	}
	n, err := parseInt(text)
	if err != nil {
		return "", 0, fmt.Errorf("the port %w", err)
	}
	port, err = checkPort(n)
	return host, port, err
}

// hasPort reports whether a valid address has an explicit port, which may be 0.
func hasPort(s string) bool {
	if _, err := parseInt(s); err == nil {
		return true
	}
	_, port, err := net.SplitHostPort(s)
	return err == nil && port != ""
}

func trimBrackets(host string) (string, bool) {
	if strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]") && len(host) > 1 {
		return host[1 : len(host)-1], true
	}
	return host, false
}

func checkPort(n int64) (int, error) {
	if n < 0 || n > 0xffff {
		return 0, fmt.Errorf("port %d is not between 0 and 65535", n)
	}
	return int(n), nil
}

// String returns the form that net.Dial and net.Listen take: the path, or "host:port".
func (a Address) String() string {
	if a.Path != "" {
		return a.Path
	}
	return net.JoinHostPort(a.Host, strconv.Itoa(a.Port))
}

// isAbstract reports whether a is a Unix socket without a file.
func (a Address) isAbstract() bool { return strings.HasPrefix(a.Path, "@") }

// Network returns "unix" or "tcp".
func (a Address) Network() string {
	if a.Path != "" {
		return "unix"
	}
	return "tcp"
}

package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestProxyExplainsInvalidArguments(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"8100":                          "SERVER is missing",
		"-cache-size 256 8100 one:8100": "at least 1MB",
		"-cache-size 1GB -ssl-certificate k 192.0.2.1:8100 one:8100": "listen on loopback",
		"8100 one":                     "such as one:8100",
		"8100 one:x":                   `the port "x"`,
		"8100 8100":                    "is the proxy's own listen address",
		"8100 one:8100 one:8100":       "listed twice",
		"-ssl-key k 8100 one:8100":     "-ssl-certificate is missing",
		"-ssl-certificate k 8100 one:": "one: has no port",
	} {
		if status, _, err := runCommand(t, append([]string{"proxy"}, strings.Fields(args)...)...); status != exitUnknown || !strings.Contains(err, want) {
			t.Errorf("%s: exit status %d, %s", args, status, err)
		}
	}
	if status, _, err := runCommand(t, "proxy", filepath.Join(testutil.ShortDir(t), "none", "socket"), "one:8100"); status != exitFindings || !strings.Contains(err, "listen") {
		t.Errorf("no such directory: exit status %d, %s", status, err)
	}
}

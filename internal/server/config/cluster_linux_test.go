package config_test

import (
	"errors"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// The test is not parallel: it briefly denies the process all new sockets, as RestrictAddressFamilies denies netlink.
func TestHostDetectionReportsWhyItFailed(t *testing.T) {
	c, err := configtest.LoadHost(t, configtest.ClusterText(), "")
	if err != nil {
		t.Fatal(err)
	}
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	_, err = c.Cluster.This()
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if !errors.Is(err, syscall.EMFILE) || !strings.Contains(err.Error(), "AF_NETLINK") {
		t.Errorf("got %v, want the cause and a remedy", err)
	}
}

func TestPackagedUnitAllowsHostDetection(t *testing.T) {
	t.Parallel()
	unit, err := os.ReadFile("../../../packaging/debian/zeoraid.service")
	if err != nil {
		t.Fatal(err)
	}
	if !regexp.MustCompile(`(?m)^RestrictAddressFamilies=.*\bAF_NETLINK\b`).Match(unit) {
		t.Error("RestrictAddressFamilies lacks AF_NETLINK")
	}
}

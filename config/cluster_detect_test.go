package config_test

import (
	"errors"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/config"
)

func TestHostDetectionReportsWhyItFailed(t *testing.T) {
	config.FailInterfaceAddrs(t, os.NewSyscallError("netlinkrib", syscall.EAFNOSUPPORT))
	c, err := loadHost(t, clusterText(), "")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Cluster.This(); !errors.Is(err, syscall.EAFNOSUPPORT) || !strings.Contains(err.Error(), "AF_NETLINK") {
		t.Errorf("got %v, want the cause and a remedy", err)
	}
}

func TestPackagedUnitAllowsHostDetection(t *testing.T) {
	t.Parallel()
	unit, err := os.ReadFile("../packaging/debian/zeoraid.service")
	if err != nil {
		t.Fatal(err)
	}
	if !regexp.MustCompile(`(?m)^RestrictAddressFamilies=.*\bAF_NETLINK\b`).Match(unit) {
		t.Error("RestrictAddressFamilies lacks AF_NETLINK")
	}
}

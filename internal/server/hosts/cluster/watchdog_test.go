//go:build long

package cluster_test

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// watchdogRoleEnv makes the test binary run as a watched server or as its watchdog.
const watchdogRoleEnv = "RAIDSTORAGE_KEPT"

const watchdogTimeout = 2 * time.Second

func TestMain(m *testing.M) {
	if role := os.Getenv(watchdogRoleEnv); role != "" {
		os.Exit(runRole(role))
	}
	_ = flag.Set("test.parallel", "8") // the watchdog tests only wait; the command line overrides this
	testutil.RunWithLeakCheck(m)
}

// runRole is the main function of such a process. A server prints a line for each heartbeat, and
// exits when its standard input is closed. A "resting" server is allowed to hang.
func runRole(role string) int {
	if role == "keeper" {
		if err := cluster.RunWatchdog(watchdogTimeout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 2
		}
		return 0
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	watchdog := exec.Command(os.Args[0])
	watchdog.Env, watchdog.Stderr = append(os.Environ(), watchdogRoleEnv+"=keeper"), os.Stderr
	err := cluster.StartWatchdog(ctx, watchdog, watchdogTimeout, func() bool {
		fmt.Println("works")
		return role != "resting"
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 2
	}
	return 0
}

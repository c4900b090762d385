//go:build long || interop

package main

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const childTestVariable = "RAIDSTORAGE_TEST_CHILD"

// ranInChild runs a top-level test again in a process of its own, in parallel with the other tests. It
// returns false in that process, and true in the parent, where the test must then return.
//
// It is for slow tests that cannot share a process, because they start programs (see executable), or
// change the environment or the working directory.
func ranInChild(t *testing.T) bool {
	t.Helper()
	if os.Getenv(childTestVariable) != "" {
		_, err := io.Copy(io.Discard, os.Stdin) // until the parent's test may run
		testutil.Must(t, err)
		return false
	}
	var timeout time.Duration
	if deadline, ok := t.Deadline(); ok {
		timeout = time.Until(deadline) * 9 / 10 // before the parent's, so that the child's stacks are shown
	}
	var out bytes.Buffer
	cmd := exec.CommandContext(t.Context(), executable(t), "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout="+timeout.String())
	cmd.Env = append(os.Environ(), childTestVariable+"=1")
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &out, &out, time.Minute
	gate, err := cmd.StdinPipe()
	testutil.Must(t, err)
	testutil.Must(t, cmd.Start())
	t.Parallel()
	testutil.Must(t, gate.Close())
	if err := cmd.Wait(); err != nil || !bytes.Contains(out.Bytes(), []byte("--- PASS: "+t.Name()+" ")) {
		t.Errorf("the test did not pass in a child process: %v\n%s", err, &out)
	}
	return true
}

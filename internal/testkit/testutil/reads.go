package testutil

import (
	"fmt"
	"os"
	"testing"
)

// BytesRead returns how many bytes the process has read with system calls. It needs Linux, and a test that is not parallel.
func BytesRead(t testing.TB) (n int64) {
	t.Helper()
	counters, err := os.ReadFile("/proc/self/io")
	if err == nil {
		_, err = fmt.Sscanf(string(counters), "rchar: %d", &n)
	}
	if err != nil {
		t.Fatal(err)
	}
	return n
}

//go:build unix

package mirrortests

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
)

// A write that was abandoned may still happen, so no later call may overtake it (rule M4).
func TestFileRegisterTimesOutAndKeepsTheOrderOfItsCalls(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r, err := raidstorage.OpenFileRegister(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	pipe := filepath.Join(dir, "membership.json.new")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil { // opening it blocks, as on a hung disk
		t.Fatal(err)
	}
	for i, call := range []func(context.Context) error{
		func(ctx context.Context) error { return r.CompareAndSet(ctx, raidstorage.Membership{Epoch: 1}) },
		func(ctx context.Context) error { _, err := r.Load(ctx); return err },
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		if err := call(ctx); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), dir) {
			t.Errorf("got %v, want a timeout that names the directory", err)
		}
		if waited := ctx.Err() != nil; waited != (i == 0) {
			t.Errorf("call %d waited for its deadline: %v; only the first should", i, waited)
		}
		cancel()
	}
	reader, err := os.OpenFile(pipe, os.O_RDWR, 0) // the write continues, and fails at its fsync
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	if record, err := r.Load(t.Context()); err != nil || record.Epoch != 0 {
		t.Errorf("after the hang: epoch %d, %v", record.Epoch, err)
	}
}

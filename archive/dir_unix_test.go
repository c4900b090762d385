//go:build unix

package archive_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

func TestDirReturnsWhenItsContextEndsDuringABlockedCall(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	pipe := filepath.Join(root, "object")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil { // opening it blocks, as on a hung disk
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := archive.Dir(root).Get(ctx, "object"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want the context's error", err)
	}
	writer, err := os.OpenFile(pipe, os.O_RDWR, 0) // releases the abandoned call
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { writer.Close() })
}

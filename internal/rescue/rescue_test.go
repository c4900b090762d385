//go:build unix

package rescue

import (
	"bytes"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
)

func TestFileThatDoesNotFitIsMovedOnlyWhenClosed(t *testing.T) {
	path, data := filepath.Join(t.TempDir(), "Data.fs"), make([]byte, 2*chunkBytes+5)
	rand.Read(data)
	file, err := os.Create(path)
	if err = errors.Join(err, os.WriteFile(path, data, 0o600), os.Remove(path)); err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	var g Group
	ctx, f := g.Watch(t.Context())
	f.space = func(string) (int64, int64, error) { return chunkBytes, 1 << 30, nil }
	closed := make(chan struct{})
	Offer(ctx, Source{Path: path, Log: slog.New(slog.DiscardHandler), Closed: closed, Deleted: func() (*os.File, func()) { return file, func() {} }})
	f.Save()
	g.Wait()
	if _, err := os.Stat(path + ".tr0"); err == nil {
		t.Fatal("the copy has filled the disk")
	}
	f.SaveOnClose()
	close(closed)
	g.Wait()
	if saved, err := os.ReadFile(path + ".tr0"); !bytes.Equal(saved, data) {
		t.Fatalf("the copy differs: %v", err)
	}
}

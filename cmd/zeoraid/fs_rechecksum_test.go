package main

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestRechecksumWritesACleanCopy(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "Data.fs")
	s, err := filestorage.Open(t.Context(), file, filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for oid := range raidstorage.OID(2) {
		txn, err := s.Begin(t.Context(), raidstorage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		stored := txn.Store(t.Context(), oid, 0, []byte(storagetest.Pickled("some text")))
		_, voted := txn.Vote(t.Context())
		if _, err := txn.Finish(t.Context()); errors.Join(stored, voted, err) != nil {
			t.Fatal(stored, voted, err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(file, bytes.ReplaceAll(content, []byte("text"), []byte("TEXT")), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if status, out, errs := command(t, "fs", "check", file); status != 2 || !strings.Contains(errs, "zeoraid fs rechecksum") {
		t.Errorf("check: status %d\n%s%s", status, out, errs)
	}
	fresh := filepath.Join(t.TempDir(), "Fresh.fs")
	if status, out, errs := command(t, "fs", "rechecksum", file, fresh); status != 0 || !strings.Contains(out, "2 checksums recomputed") {
		t.Errorf("rechecksum: status %d\n%s%s", status, out, errs)
	}
	if status, out, errs := command(t, "fs", "check", fresh); status != 0 {
		t.Errorf("check of the copy: status %d\n%s%s", status, out, errs)
	}
	if status, out, errs := command(t, "fs", "rechecksum", file, fresh); status != 3 || !strings.Contains(errs, "never overwritten") {
		t.Errorf("rechecksum again: status %d\n%s%s", status, out, errs)
	}
}

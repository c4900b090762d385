package main

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/kv"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestBothFilesHaveTheCommit runs the program twice, as a reader would.
func TestBothFilesHaveTheCommit(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for range 2 {
		if err := run(t.Context(), dir); err != nil {
			t.Fatal(err)
		}
	}
	var logs [][]storagetest.LogTransaction
	for _, name := range []string{"left", "right"} {
		s, err := filestorage.Open(t.Context(), filepath.Join(dir, name, "Data.fs"), filestorage.Options{ReadOnly: true})
		if err != nil {
			t.Fatal(err)
		}
		log, err := storagetest.Log(t.Context(), s)
		if err != nil {
			t.Fatal(err)
		}
		if err := raidstorage.View(t.Context(), s, checkGreeting); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
		logs = append(logs, log)
	}
	if diff := cmp.Diff(logs[0], logs[1]); diff != "" {
		t.Errorf("the files differ (-left +right):\n%s", diff)
	}
	if len(logs[0]) != 2 {
		t.Errorf("two runs committed %d transactions", len(logs[0]))
	}
}

func checkGreeting(tx *raidstorage.Tx) error {
	notes, err := kv.Open(tx, "notes")
	if err != nil {
		return err
	}
	greeting, err := notes.Get("greeting")
	if err == nil && string(greeting) != "hello" {
		err = fmt.Errorf("the greeting is %q", greeting)
	}
	return err
}

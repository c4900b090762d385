// Package archivetest checks implementations of [archive.Store].
package archivetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

// Run checks that the stores that open returns keep the contract of [archive.Store]. Each call
// of open must return an empty store. If exclusive is set, Put must refuse an existing key.
func Run(t *testing.T, exclusive bool, open func(*testing.T) archive.Store) {
	t.Run("round trip", func(t *testing.T) { roundTrip(t, open(t)) })
	t.Run("list", func(t *testing.T) { listing(t, open(t)) })
	t.Run("failed put", func(t *testing.T) { failedPut(t, open(t)) })
	t.Run("canceled", func(t *testing.T) { canceled(t, open(t)) })
	t.Run("existing key", func(t *testing.T) {
		s := open(t)
		put(t, s, "runs/a.json", []byte("first"))
		err := s.Put(t.Context(), "runs/a.json", strings.NewReader("other"), 5)
		if (exclusive || err != nil) && !errors.Is(err, fs.ErrExist) {
			t.Fatalf("Put of an existing key = %v, want fs.ErrExist", err)
		}
		if err != nil {
			expect(t, s, "runs/a.json", []byte("first"))
		}
	})
}

func put(t *testing.T, s archive.Store, key string, data []byte) {
	t.Helper()
	// Hide Seek and ReadAt: an archive passes plain streams.
	if err := s.Put(t.Context(), key, struct{ io.Reader }{bytes.NewReader(data)}, int64(len(data))); err != nil {
		t.Fatalf("Put(%s): %v", key, err)
	}
}

func expect(t *testing.T, s archive.Store, key string, want []byte) {
	t.Helper()
	r, err := s.Get(t.Context(), key)
	if err != nil {
		t.Fatalf("Get(%s): %v", key, err)
	}
	defer r.Close()
	if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("%s has %d bytes (error %v) that differ from the %d stored", key, len(got), err, len(want))
	}
}

func expectMissing(t *testing.T, s archive.Store, key string) {
	t.Helper()
	if _, err := s.Get(t.Context(), key); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("Get(%s) = %v, want fs.ErrNotExist", key, err)
	}
}

func roundTrip(t *testing.T, s archive.Store) {
	for _, size := range []int{0, 1, 300_000} {
		key, data := fmt.Sprintf("blobs/ab/%d.x", size), make([]byte, size)
		rand.NewChaCha8([32]byte{}).Read(data)
		expectMissing(t, s, key)
		put(t, s, key, data)
		expect(t, s, key, data)
		for range 2 {
			if err := s.Delete(t.Context(), key); err != nil {
				t.Fatalf("Delete(%s): %v", key, err)
			}
		}
		expectMissing(t, s, key)
	}
}

func listing(t *testing.T, s archive.Store) {
	all := []string{"archive.json", "log/1/a.tar.zst", "log/1/b.tar.zst", "log/12/a.tar.zst", "logs/a"}
	for _, key := range all {
		put(t, s, key, []byte(key))
	}
	for prefix, want := range map[string][]string{"": all, "log/": all[1:4], "log/1/": all[1:3], "base/": nil} {
		var got []string
		for o, err := range s.List(t.Context(), prefix) {
			if err != nil {
				t.Fatalf("List(%q): %v", prefix, err)
			}
			if o.Size != int64(len(o.Key)) || time.Since(o.Modified).Abs() > time.Hour {
				t.Errorf("List(%q) yields %+v: wrong size or time", prefix, o)
			}
			got = append(got, o.Key)
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("List(%q) = %v, want %v", prefix, got, want)
		}
	}
	for range s.List(t.Context(), "") {
		break // must not panic or leak
	}
}

func failedPut(t *testing.T, s archive.Store) {
	for name, body := range map[string]io.Reader{
		"short":  strings.NewReader("half"),
		"broken": io.MultiReader(strings.NewReader("half"), iotest.ErrReader(errors.New("read failed"))),
	} {
		if err := s.Put(t.Context(), "log/"+name, body, 8); err == nil {
			t.Errorf("Put with a %s body succeeded", name)
		}
		expectMissing(t, s, "log/"+name)
	}
	for o, err := range s.List(t.Context(), "") {
		t.Errorf("List yields %+v, %v after failed puts", o, err)
	}
}

func canceled(t *testing.T, s archive.Store) {
	put(t, s, "runs/a.json", []byte("a"))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	errs := map[string]error{
		"Put":    s.Put(ctx, "runs/b.json", strings.NewReader("b"), 1),
		"Delete": s.Delete(ctx, "runs/a.json"),
		"List":   nil,
	}
	_, errs["Get"] = s.Get(ctx, "runs/a.json")
	for _, err := range s.List(ctx, "") {
		errs["List"] = err
	}
	for op, err := range errs {
		if !errors.Is(err, context.Canceled) {
			t.Errorf("%s with a canceled context = %v", op, err)
		}
	}
}

package indexsaver_test

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
)

func snapshot(end int64) indexsaver.Snapshot {
	return indexsaver.Snapshot{End: end, Write: func(w io.Writer) error {
		_, err := fmt.Fprint(w, end)
		return err
	}}
}

func newSaver(t *testing.T, after, end int64) (s *indexsaver.Saver, contents func() string) {
	path := filepath.Join(t.TempDir(), "Data.fs")
	s = indexsaver.New(indexsaver.Config{
		Path: path, Log: slog.New(slog.DiscardHandler), After: after,
		Snapshot: func() (indexsaver.Snapshot, func(), error) { return snapshot(end), func() {}, nil },
	})
	t.Cleanup(s.Stop)
	return s, func() string {
		b, _ := os.ReadFile(path + indexsaver.Suffix)
		return string(b)
	}
}

func TestIndexIsSavedWhenEnoughWasCommitted(t *testing.T) {
	const much = indexsaver.DefaultAfter
	for name, c := range map[string]struct {
		after int64
		txns  int
		log   indexsaver.Progress
		saved bool
	}{
		"little":              {0, 1, indexsaver.Progress{End: much - 1}, false},
		"many bytes":          {0, 1, indexsaver.Progress{End: much, Size: much}, true},
		"many transactions":   {0, 10_000, indexsaver.Progress{End: 1000}, true},
		"less than the index": {0, 10_000, indexsaver.Progress{End: much, Size: much + 1}, false},
		"a copy":              {0, 1, indexsaver.Progress{End: much, Size: much / 2, Bulk: true}, false},
		"configured":          {100, 1, indexsaver.Progress{End: 100, Size: much}, true},
		"disabled":            {-1, 10_000, indexsaver.Progress{End: much}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, contents := newSaver(t, c.after, c.log.End)
			s.Start(indexsaver.Progress{}, false)
			s.Published(c.txns, c.log)
			synctest.Wait()
			if saved := contents() == fmt.Sprint(c.log.End); saved != c.saved {
				t.Errorf("%s: saved is %v", name, saved)
			}
		})
	}
}

func TestSaveDoesNotReplaceTheIndexOfAPack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, contents := newSaver(t, -1, 0)
		if err := errors.Join(s.Save(snapshot(100)), s.Stage(t.Context(), nil, snapshot(50))); err != nil {
			t.Fatal(err)
		}
		done, err := s.Invalidate()
		if err != nil {
			t.Fatal(err)
		}
		var stale error
		old, result := snapshot(200), make(chan error, 1)
		old.Stale = func() error { return stale }
		go func() { result <- s.Save(old) }()
		synctest.Wait()
		if got := contents(); got != "" {
			t.Errorf("the index %q exists during the switch", got)
		}
		stale = errors.New("packed")
		s.InstallStaged()
		done()
		if err := <-result; !errors.Is(err, stale) || contents() != "50" || s.Saved() != 50 {
			t.Errorf("the save returned %v, and the index is %q", err, contents())
		}
	})
}

package filestorage_test

import (
	"context"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestPackReportsProgress(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 0, storagetest.Pickled("old root"))
	through := put(t, s, 0, storagetest.Pickled("root"))
	var m progress.Meter
	_, err := s.FindGarbage(progress.WithStep(t.Context(), m.Begin(0, 1)), through, func(context.Context) error { return nil })
	if done, _ := m.Estimate(); err != nil || done < 0.9 {
		t.Errorf("after finding the garbage: %v done, error %v", done, err)
	}
	err = s.Pack(progress.WithStep(t.Context(), m.Begin(0, 1)), storage.PackOptions{Through: through, Decided: true})
	if done, _ := m.Estimate(); err != nil || done < 0.9 {
		t.Errorf("after the pack: %v done, error %v", done, err)
	}
}

//go:build long

package filestorage_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// After a power failure at any moment of a pack, the database is either unpacked or packed, and
// includes all concurrent commits.
func TestNoPowerFailureDuringAPackHarmsTheDatabase(t *testing.T) {
	t.Parallel()
	for _, drop := range []bool{false, true} {
		t.Run(fmt.Sprintf("drop=%v", drop), func(t *testing.T) {
			t.Parallel()
			losePowerWhilePacking(t, filestorage.Options{PackDropOld: drop}, func(s *filestorage.Storage, through storage.TID, _ func(string)) error {
				return s.Pack(t.Context(), storage.PackOptions{Through: through, GC: true})
			})
		})
	}
}

// The same holds at any moment of a staged pack, and between its steps.
func TestNoPowerFailureDuringAStagedPackHarmsTheDatabase(t *testing.T) {
	t.Parallel()
	for _, drop := range []bool{false, true} {
		t.Run(fmt.Sprintf("drop=%v", drop), func(t *testing.T) {
			t.Parallel()
			losePowerWhilePacking(t, filestorage.Options{PackDropOld: drop}, func(s *filestorage.Storage, through storage.TID, between func(string)) error {
				staged, err := s.StagePack(t.Context(), storage.PackOptions{Through: through, Decided: true, Garbage: []storage.OID{3, 4}})
				if err != nil {
					return err
				}
				between("staged")
				if linked, err := staged.Relinked(t.Context(), through, func(context.Context) error { return nil }); err != nil || len(linked) > 0 {
					return fmt.Errorf("linked are %v, %w", linked, err)
				}
				if err := staged.CatchUp(t.Context()); err != nil {
					return err
				}
				between("caught up")
				if err := staged.Switch(t.Context()); err != nil {
					return err
				}
				between("switched")
				return staged.End(t.Context())
			})
		})
	}
}

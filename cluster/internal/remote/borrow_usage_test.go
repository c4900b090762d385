package remote_test

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster/internal/remote"
	"github.com/zeoraid/raidstorage/filestorage"
)

func TestTheLeaderSeesTheDiskUsageOfAnotherHost(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	open := func(ctx context.Context) (raidstorage.Storage, error) {
		return filestorage.Open(ctx, path, filestorage.Options{})
	}
	s := borrow(t, borrowing(t, port(t, nil, map[string]*remote.Exporter{"main/a": lender(t, open)}), 1))
	disk, err := raidstorage.Can[raidstorage.RoomTeller](s)
	if err != nil {
		t.Fatal(err)
	}
	if room, err := disk.Room(t.Context(), false); err != nil || room.Disk <= 0 || room.Free < 0 || filepath.Base(room.Path) != "Data.fs" {
		t.Errorf("disk usage is %+v, %v", room, err)
	}
}

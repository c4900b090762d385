package running

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/monitor"
)

// Otherwise a pack that is due when a host takes over begins without its check of the free space.
func TestSchedulerKnowsTheFreeSpaceBeforeTheMonitorHasMeasuredIt(t *testing.T) {
	t.Parallel()
	backend := filestorage.Backend("a", filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	cfg := raidstorage.Config{Backends: []raidstorage.Backend{backend}, Membership: new(raidstorage.MemoryRegister)}
	mirror, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer mirror.Close()
	disks, err := monitor.New(monitor.Config{Mirror: mirror, Delay: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	defer disks.Close()
	if usage := diskUsageOf(mirror, disks)(t.Context(), "a"); usage.Free < 0 || usage.Data < 0 {
		t.Errorf("the scheduler gets %+v", usage)
	}
}

package health_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/storage"
)

func TestOfFindsTheMonitorOfAnEmbeddedStorage(t *testing.T) {
	t.Parallel()
	type mirror struct {
		storage.Storage
		health.Link
	}
	type wrapper struct{ *mirror }
	monitor := &struct{ health.Monitor }{}
	m := &mirror{Link: health.LinkTo(monitor)}
	for _, s := range []storage.Storage{m, wrapper{m}, storage.Forwarder{Inner: m}} {
		if health.Of(s) != monitor {
			t.Errorf("the monitor of a %T was not found", s)
		}
	}
	if got := health.Of(struct{ storage.Storage }{}); got != nil {
		t.Errorf("a storage without a link has the monitor %v", got)
	}
}

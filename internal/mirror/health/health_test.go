package health_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/health"
)

func TestOfFindsTheMonitorOfAnEmbeddedStorage(t *testing.T) {
	t.Parallel()
	type mirror struct{ health.Link }
	type wrapper struct{ *mirror }
	monitor := &struct{ health.Monitor }{}
	m := &mirror{health.LinkTo(monitor)}
	for _, s := range []any{m, wrapper{m}} {
		if health.Of(s) != monitor {
			t.Errorf("the monitor of a %T was not found", s)
		}
	}
	if got := health.Of(struct{}{}); got != nil {
		t.Errorf("a storage without a link has the monitor %v", got)
	}
}

package daemon

import (
	"context"
	"encoding/json"

	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/etcd"
	"github.com/zeoraid/raidstorage/internal/base/opening"
)

// copyReferrers keeps each mirror's referrers beside the data files of a standby, which may become a single server
// without ever having led (rule K21). It returns when ctx is done.
func (h *host) copyReferrers(ctx context.Context) {
	seat, _ := h.election.(*etcd.Seat)
	if embedded, ok := h.election.(interface{ Etcd() *etcd.Seat }); ok {
		seat = embedded.Etcd()
	}
	if seat == nil {
		return
	}
	update := opening.Private[*config.Opened]().ReferrerCopier(func(ctx context.Context, mirror, note string) (json.RawMessage, error) {
		return opening.Private[*etcd.Seat]().ReadNote(ctx, seat, mirror, note)
	})
	poll(ctx, configPollInterval, func() {
		if h.runner.Status().Role == cluster.StandsBy { // a leader writes its own copies
			update(ctx, h.cfg.Load())
		}
	})
}

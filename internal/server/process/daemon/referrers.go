package daemon

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
	"github.com/zeoraid/raidstorage/internal/server/restoring/migrate"
)

// copyReferrers keeps each mirror's referrers beside the data files of a standby, which may become a single server
// without ever having led (rule K21). It returns when ctx is done.
func (h *host) copyReferrers(ctx context.Context) {
	election, _ := h.election.(*etcd.Election)
	if embedded, ok := h.election.(interface{ Etcd() *etcd.Election }); ok {
		election = embedded.Etcd()
	}
	if election == nil {
		return
	}
	update := migrate.StandbyCopier(func(ctx context.Context, mirror, note string) (json.RawMessage, error) {
		return election.ReadNote(ctx, mirror, note)
	}, h.logger)
	poll(ctx, configPollInterval, func() {
		if h.runner.Status().Role == cluster.StandsBy { // a leader writes its own copies
			mirrors, _ := h.cfg.Load().Migrating()
			update(ctx, mirrors)
		}
	})
}

// referrer says that a storage has referred to a mirror. Hosts exchange it, so it may only gain fields.
type referrer struct {
	Mirror  string          `json:"mirror"`
	Storage string          `json:"storage"`
	Entry   json.RawMessage `json:"entry"`
}

// handOverReferrers gives the leader the referrers that an earlier version has left in this host's state directory.
// It returns when none are left, or when ctx is done.
func (h *host) handOverReferrers(ctx context.Context) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	send := func(mirror, storage string, entry json.RawMessage) error {
		return h.sendReferrer(ctx, referrer{mirror, storage, entry})
	}
	poll(ctx, configPollInterval, func() {
		if h.runner.Status().Role != cluster.StandsBy { // a leader takes its own when it opens the mirrors
			return
		}
		if mirrors, _ := h.cfg.Load().Migrating(); migrate.HandOverReferrers(ctx, mirrors, h.logger, send) {
			stop()
		}
	})
}

func (h *host) sendReferrer(ctx context.Context, r referrer) error {
	address := hostAddresses(h.ownCluster())[h.runner.Status().Leader.Name]
	if address == "" {
		return errors.New("no listed host is the leader")
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout+quorumTimeout)
	defer cancel()
	a, nc, err := h.peers.open(ctx, address, question{Kind: askReferrer, Referrer: &r})
	if err != nil {
		return err
	}
	_ = nc.Close() // the answer is complete
	if !a.Stored {
		return errors.New("the leader has not stored it")
	}
	return nil
}

// inheritReferrer answers sendReferrer, and reports whether the cluster has stored r.
func (h *host) inheritReferrer(ctx context.Context, r referrer) bool {
	s := h.service.Load()
	if s == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	_, configured := h.cfg.Load().Migrating()
	mirror := s.opened.CurrentStorages()[r.Mirror]
	err := migrate.InheritReferrer(ctx, mirror, r.Mirror, r.Storage, r.Entry, migrate.RemovedMirrors(s.tenure, configured))
	if err != nil {
		h.logger.Debug("cannot store a referrer from another host", "storage", r.Mirror, "err", err)
	}
	return err == nil
}

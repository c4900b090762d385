package main

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/monitor"
)

// warningEtcd is the kind under which on-event receives the cluster's warning.
const warningEtcd = "etcd"

// reportWarnings passes the cluster's warning to the on-event program of the named mirror
// until ctx is done. It runs on every host: a host that has lost etcd may never lead.
func (h *host) reportWarnings(ctx context.Context, mirror string) {
	warning := raidstorage.Warning{Kind: warningEtcd}
	monitor.WatchHost(ctx, mirror, h.logger.With("storage", mirror), func() monitor.HostState {
		state := monitor.HostState{Condition: "unknown"}
		for _, s := range h.cfg.Load().Storages {
			if m, ok := s.Kind.(*config.Mirror); ok && s.Name == mirror {
				state.Program = m.OnEvent
			}
		}
		if opened := h.opened.Load(); state.Program != "" && opened != nil && opened.Mirrors[mirror] != nil {
			state.Condition = opened.Mirrors[mirror].Status().Condition.String()
		}
		if text := h.Warning(); text != warning.Message { // a different problem is reported again
			warning.Message, warning.Since = text, time.Now()
		}
		if warning.Message != "" {
			state.Warnings = []raidstorage.Warning{warning}
		}
		return state
	})
}

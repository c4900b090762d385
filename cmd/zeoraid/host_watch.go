package main

import (
	"context"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
)

const (
	probeInterval = 2 * time.Second
	watchInterval = 500 * time.Millisecond

	// warningHostFault is the kind of the warning about hosts that cannot serve clients.
	warningHostFault = "host-fault"
)

// poll calls f now and then at every interval, until ctx is done.
func poll(ctx context.Context, interval time.Duration, f func()) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for ctx.Err() == nil {
		f()
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

// probeDisks keeps the host's fault up to date until ctx is done. Standbys probe too, so that a
// host with a full or read-only disk is not elected.
func (h *host) probeDisks(ctx context.Context) {
	probe := h.cfg.Load().DiskProbe()
	poll(ctx, probeInterval, func() {
		fault := ""
		if err := probe(); err != nil {
			fault = strings.ReplaceAll(err.Error(), "\n", "; ")
		}
		switch before := h.currentFault(); {
		case fault == before:
		case fault == "":
			h.logger.Info("host can serve clients again")
		default:
			h.logger.Warn("host cannot serve clients", "reason", fault)
		}
		h.fault.Store(fault)
	})
}

func (h *host) currentFault() string {
	fault, _ := h.fault.Load().(string)
	return fault
}

// watchHosts runs on the leader until ctx is done. It starts the resync of a host's backends as soon
// as the host returns or its fault is gone, and warns about hosts with a fault.
func (h *host) watchHosts(ctx context.Context, opened *config.Opened) {
	var before map[string]cluster.Host
	poll(ctx, watchInterval, func() {
		now := make(map[string]cluster.Host)
		var faults []string
		for _, v := range h.runner.Status().Hosts {
			now[v.Name] = v
			if v.Fault != "" {
				faults = append(faults, "host "+v.Name+" cannot serve clients: "+v.Fault)
			}
			was := before[v.Name]
			if before != nil && (!was.Since.Equal(v.Since) || was.Fault != "" && v.Fault == "") {
				for _, backend := range v.Lends {
					opened.Retry(backend)
				}
			}
		}
		before = now
		for _, m := range opened.Mirrors {
			if len(faults) == 0 {
				m.ClearWarning(warningHostFault, "")
				continue
			}
			m.SetWarning(raidstorage.Warning{Kind: warningHostFault, Message: strings.Join(faults, "; "),
				Hint: "free space on the disk or repair it; until then the host leads only if no other host can"})
		}
		opened.RetryReachable(ctx) // the network between two hosts may fail while both reach etcd
	})
}

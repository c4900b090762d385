package zeoserver

import (
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/relay"
)

// settings returns the configuration that a proxy adopts.
func (s *Server) settings() relay.Settings {
	cfg := &s.cfg
	return relay.Settings{
		Storages: slices.Sorted(maps.Keys(s.served)), InvalidationQueueSize: cfg.InvalidationQueueSize, InvalidationAge: cfg.InvalidationAge,
		TransactionTimeout: cfg.TransactionTimeout, MaxFrameBytes: cfg.MaxFrameBytes, ClientConflictResolution: cfg.ClientConflictResolution,
		Msgpack: cfg.Msgpack, RefuseReadOnlyPack: cfg.RefuseReadOnlyPack, AllowPython2: cfg.AllowPython2, DisableReadAhead: cfg.DisableReadAhead,
	}
}

func (c *conn) sendSettings(k call, _ *arguments) error {
	k.reply(relay.Encode(c.srv.settings()))
	return nil
}

package main

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

// A restore of one database must not roll back another whose backends have the same names.
func TestForceCanNameOneMirror(t *testing.T) {
	t.Parallel()
	for flag, want := range map[string][]string{"first": {"aux/first", "main/first"}, "aux/first": {"aux/first"}, "aux/second": nil} {
		cfg := new(config.Config)
		for _, name := range []string{"main", "aux"} {
			cfg.Storages = append(cfg.Storages, config.Storage{Name: name, Kind: &config.Mirror{Members: []config.Storage{{Name: "first"}}}})
		}
		if err := (serveFlags{force: flag}).applyForce(cfg); (err != nil) != (want == nil) || !slices.Equal(cfg.Trusted(), want) {
			t.Errorf("-force %s trusts %v (%v), want %v", flag, cfg.Trusted(), err, want)
		}
	}
}

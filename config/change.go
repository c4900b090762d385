package config

import (
	"log/slog"
	"slices"

	"github.com/zeoraid/raidstorage"
)

// change is what leads from one configuration of a mirror to this one.
func (m *Mirror) change(from *Mirror, name string, logger *slog.Logger) (raidstorage.Change, error) {
	cfg, err := m.config(name, logger)
	if err != nil {
		return raidstorage.Change{}, err
	}
	c := raidstorage.Change{Backends: cfg.Backends, WriteQuorum: cfg.WriteQuorum, StartQuorum: cfg.StartQuorum,
		CountStale: m.countsStale(), ReadPolicy: cfg.ReadPolicy, Timeouts: cfg.Timeouts, NoWait: true}
	// What is open until the members of both configurations have been replaced.
	var used []string
	for _, v := range from.Members {
		if named(m.Members, v.Name) >= 0 {
			used = append(used, places(v)...)
		}
	}
	for i, v := range m.Members {
		k := named(from.Members, v.Name)
		switch {
		case k < 0:
		case same(from.Members[k], v):
			c.Backends[i].Open = nil // stays as it is
		case slices.ContainsFunc(places(v), func(place string) bool { return slices.Contains(used, place) }):
			c.InPlace = append(c.InPlace, v.Name)
		}
	}
	return c, nil
}

// places are what a storage has for itself: two that share one cannot be open together, or
// are the same.
func places(v Storage) []string {
	var all []string
	switch k := v.Kind.(type) {
	case *FileStorage:
		all = append(all, "file "+absolute(k.Path))
		if k.BlobDir != "" {
			all = append(all, "blobs "+absolute(k.BlobDir))
		}
	case *ZEOClient:
		for _, a := range k.Servers {
			all = append(all, "storage "+k.Storage+" at "+a.String())
		}
	case *Mirror:
		all = append(all, "state "+absolute(k.StateDir))
		for _, m := range k.Members {
			all = append(all, places(m)...)
		}
	}
	return all
}

package config

import (
	"log/slog"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/siblings"
)

// siblingsOf returns the other storages whose references a pack of v must respect, or nil if there are none.
func (o *Opened) siblingsOf(v Storage) *siblings.Siblings {
	if o.siblings == nil {
		return nil
	}
	s := o.siblings.Of(v.Name)
	m, isMirror := v.Kind.(*Mirror)
	s.SkipUnreadable(!isMirror || m.PackGCSet)
	return s
}

// newSiblings returns the set of the storages, or nil if there is only one.
func (c *Config) newSiblings() *siblings.Set {
	if len(c.Storages) < 2 {
		return nil
	}
	set := siblings.NewSet()
	set.Declare(c.SiteMap())
	return set
}

// joinSiblings lets packs begin. All storages are open, and their votes are being tracked.
func (o *Opened) joinSiblings(c *Config, logger *slog.Logger) {
	if o.siblings == nil {
		return
	}
	for _, v := range c.Storages {
		if _, isFile := v.Kind.(*FileStorage); isFile {
			siblings.Attach(o.Storages[v.Name], o.siblingsOf(v))
		}
		if c.packsBlindly(v) {
			logger.Warn("packs of this storage ignore references from other databases", "storage", v.Name, "hint", blindPackHint)
		}
	}
	o.siblings.Opened(o.Storages)
}

const blindPackHint = "if one site mounts several of these databases, set pack-gc false on its ZEO servers"

// packsBlindly reports whether v is one of several storages, and only ZEO servers determine its garbage.
func (c *Config) packsBlindly(v Storage) bool {
	isZEO := func(v Storage) bool { _, ok := v.Kind.(*ZEOClient); return ok }
	m, isMirror := v.Kind.(*Mirror)
	onlyZEO := isZEO(v) || isMirror && len(m.Members) > 0 && !slices.ContainsFunc(m.Members, func(v Storage) bool { return !isZEO(v) })
	return onlyZEO && len(c.Storages) > 1
}

package config

import (
	"log/slog"
	"slices"

	"github.com/zeoraid/raidstorage/internal/multidb/siblings"
)

// siblingsOf describes v to the set of storages, and returns those whose references its packs must respect.
func (o *Opened) siblingsOf(v Storage) *siblings.Siblings {
	s := o.siblings.Of(v.Name)
	s.SkipUnreadable(!isCautious(v))
	opts := siblings.Options{Passive: !findsGarbage(v), NoGC: !collectsGarbage(v), Volatile: !isDurable(v)}
	opts.HeedsElsewhere = isCautious(v) && hasFile(v) && findsGarbage(v)
	if f, isFile := v.Kind.(*FileStorage); isFile && !f.ReadOnly {
		opts.Path = absolute(f.Path)
	}
	s.Configure(opts)
	return s
}

// isCautious reports whether v leaves pack-gc unset, so that its packs keep the garbage that unknown references may reach.
func isCautious(v Storage) bool {
	switch k := v.Kind.(type) {
	case *Mirror:
		return !k.PackGCSet
	case *FileStorage:
		return k.PackGC && !k.PackGCSet
	}
	return false
}

// hasFile reports whether v, or one of its backends, is a file.
func hasFile(v Storage) bool {
	if m, isMirror := v.Kind.(*Mirror); isMirror {
		return slices.ContainsFunc(m.Members, hasFile)
	}
	_, isFile := v.Kind.(*FileStorage)
	return isFile
}

// findsGarbage reports whether this server determines the garbage of v, or of one of its backends.
func findsGarbage(v Storage) bool {
	switch k := v.Kind.(type) {
	case *Mirror:
		return slices.ContainsFunc(k.Members, findsGarbage)
	case *ZEOClient:
		return false
	}
	return collectsGarbage(v)
}

// collectsGarbage reports whether a pack may remove the garbage of v, or of one of its backends.
func collectsGarbage(v Storage) bool {
	switch k := v.Kind.(type) {
	case *Mirror:
		return slices.ContainsFunc(k.Members, collectsGarbage)
	case *FileStorage:
		return k.PackGC
	case *ZEOClient:
		return !k.NoPackGC
	}
	return true
}

// isDurable reports whether v keeps its data across restarts.
func isDurable(v Storage) bool {
	switch k := v.Kind.(type) {
	case *Mirror:
		return slices.ContainsFunc(k.Members, isDurable)
	case *MemStorage, *TemporaryStorage:
		return false
	}
	return true
}

// newSiblings returns the set of the storages. Even a single one needs it, because another may be absent.
func (c *Config) newSiblings(logger *slog.Logger) *siblings.Set {
	set := siblings.NewSet()
	set.Logger = logger
	set.Declare(c.SiteMap())
	return set
}

// joinSiblings lets packs begin. All storages are open, and their votes are being tracked.
func (o *Opened) joinSiblings(c *Config, logger *slog.Logger) {
	hasMirror := false
	for _, v := range c.Storages {
		others := o.siblingsOf(v)
		switch v.Kind.(type) {
		case *FileStorage:
			siblings.Attach(o.Storages[v.Name], others)
		case *Mirror:
			hasMirror = true
		}
		if c.packsBlindly(v) {
			logger.Warn("packs of this storage ignore references from other databases", "storage", v.Name, "hint", blindPackHint)
		}
	}
	o.siblings.Opened(o.Storages)
	if hasMirror { // otherwise there is no status, and each start would read all logs again
		o.closers = append(o.closers, resource{Closer: o.siblings.Watch()})
	}
}

const blindPackHint = "if one site mounts several of these databases, set pack-gc false on its ZEO servers and <zeoclient> sections"

// packsBlindly reports whether another storage may refer to v, a ZEO server that collects garbage outside a mirror.
func (c *Config) packsBlindly(v Storage) bool {
	z, isZEO := v.Kind.(*ZEOClient)
	if !isZEO || z.NoPackGC {
		return false
	}
	sites := c.SiteMap()
	return slices.ContainsFunc(c.Storages, func(other Storage) bool { return sites.Related(other.Name, v.Name) })
}

package running

import (
	"log/slog"
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/config"
)

// siblingsOf describes v to the set of storages, and returns those whose references its packs must respect.
func (o *Opened) siblingsOf(v config.Storage) *siblings.Siblings {
	s := o.siblings.Of(v.Name)
	s.SkipUnreadable(!isCautious(v))
	opts := siblings.Options{Passive: !findsGarbage(v), NoGC: !config.CollectsGarbage(v), Volatile: !isDurable(v)}
	opts.HeedsElsewhere = isCautious(v) && config.HasFile(v) && findsGarbage(v)
	if f, isFile := v.Kind.(*config.FileStorage); isFile && !f.ReadOnly {
		opts.Path = osfile.Absolute(f.Path)
	}
	s.Configure(opts)
	return s
}

// isCautious reports whether v leaves pack-gc unset, so that its packs keep the garbage that unknown references may reach.
func isCautious(v config.Storage) bool {
	switch k := v.Kind.(type) {
	case *config.Mirror:
		return !k.PackGCSet
	case *config.FileStorage:
		return k.PackGC && !k.PackGCSet
	}
	return false
}

// findsGarbage reports whether this server determines the garbage of v, or of one of its backends.
func findsGarbage(v config.Storage) bool {
	switch k := v.Kind.(type) {
	case *config.Mirror:
		return slices.ContainsFunc(k.Members, findsGarbage)
	case *config.ZEOClient:
		return false
	}
	return config.CollectsGarbage(v)
}

// isDurable reports whether v keeps its data across restarts.
func isDurable(v config.Storage) bool {
	switch k := v.Kind.(type) {
	case *config.Mirror:
		return slices.ContainsFunc(k.Members, isDurable)
	case *config.MemStorage, *config.TemporaryStorage:
		return false
	}
	return true
}

// newSiblings returns the set of the storages. Even a single one needs it, because another may be absent.
func newSiblings(c *config.Config, logger *slog.Logger) *siblings.Set {
	set := siblings.NewSet()
	set.Logger = logger
	set.Declare(c.SiteMap())
	return set
}

// joinSiblings lets packs begin. All storages are open, and their votes are being tracked.
func (o *Opened) joinSiblings(c *config.Config, logger *slog.Logger) {
	hasMirror := false
	for _, v := range c.Storages {
		others := o.siblingsOf(v)
		switch v.Kind.(type) {
		case *config.FileStorage:
			siblings.Attach(o.Storages[v.Name], others)
		case *config.Mirror:
			hasMirror = true
		}
		if c.PacksBlindly(v) {
			logger.Warn("packs of this storage ignore references from other databases", "storage", v.Name, "hint", config.BlindPackHint)
		}
	}
	o.siblings.Opened(o.Storages)
	if hasMirror { // otherwise there is no status, and each start would read all logs again
		o.closers = append(o.closers, resource{Closer: o.siblings.Watch()})
	}
}

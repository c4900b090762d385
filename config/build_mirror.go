package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Bounds of a mirror's timeouts.
const (
	minTimeout = time.Second
	maxTimeout = 24 * time.Hour

	maxSpareAfter = 100 * 24 * time.Hour
	// maxPackTimeout is larger, because packing a backend can take very long.
	maxPackTimeout = 30 * 24 * time.Hour
)

// mirror reads a <raidstorage>. Its default state directory is next to the path scope.
func (b *builder) mirror(n *node, scope string) *Mirror {
	s := b.section(n)
	defer s.end()
	v := &Mirror{AutoRecover: true}
	b.backendKeys(s)
	b.stateDir(s, v, scope)
	read(s, "temp-dir", &v.TempDir, b.l.parsePlainPath)
	backends := s.sections(storageTypes()...)
	known, outer := b.hasRun, b.enclosing
	b.mirrorDepth, b.hasRun, b.enclosing = b.mirrorDepth+1, hasRecord(v.StateDir), v
	defer func() { b.mirrorDepth, b.hasRun, b.enclosing = b.mirrorDepth-1, known, outer }()
	for _, m := range backends {
		if m.name == "" {
			s.fault(m.pos, "a backend of a <raidstorage> must have a name, as in <%s 1>", m.typ)
		}
		if !b.checkExportable(m) {
			continue
		}
		v.Members = append(v.Members, b.storage(m, v.StateDir))
	}
	full := 0
	for _, m := range v.Members {
		if m.Role == storage.RoleFull {
			full++
		}
	}
	b.checkBackends(v)
	if len(backends) == 0 {
		s.fault(n.pos, "%s has no backends; add sections such as <filestorage 1>", s.title())
	}
	if len(v.Members) > 0 && full == 0 {
		s.fault(n.pos, "%s has no backend with the role full", s.title())
	}
	high := int64(max(full, 1))
	s.integer("write-quorum", &v.WriteQuorum, 1, high)
	s.integer("start-quorum", &v.StartQuorum, 1, high)
	read(s, "read-policy", &v.ReadPolicy, parseReadPolicy)
	s.boolean("auto-recover", &v.AutoRecover)
	s.duration("spare-after", &v.SpareAfter, parseInterval, minTimeout, maxSpareAfter)
	catchUp(s, &v.CatchUp)
	scrub(s, &v.Scrub)
	b.timeouts(s, &v.Timeouts)
	s.duration("pack-timeout", &v.Timeouts.Pack, parseInterval, minTimeout, maxPackTimeout)
	s.rate("pack-compare-rate", &v.CompareBytesPerSecond, 0, math.MaxInt64)
	b.alerts(s, v)
	v.Backups, v.PackSchedule = b.backups(s), b.packSchedule(s)
	var readOnly bool
	if pos, _ := s.boolean("read-only", &readOnly); readOnly {
		s.fault(pos, "read-only: a mirror is always writable; put read-only into <zeo>")
	}
	s.ignore("cluster-mode", "only one server runs a mirror at a time", nil)
	s.ignore("fail-mode", "start-quorum and write-quorum determine when a mirror stops", nil)
	s.ignore("blob-dir", "each backend stores its own blobs", nil)
	s.ignore("shared-blob-dir", "each backend stores its own blobs", isBool)
	return v
}

// alerts reads the settings of the mirror's monitor.
func (b *builder) alerts(s *section, v *Mirror) {
	if b.mirrorDepth > 1 {
		for _, key := range []string{"free-space-warning", "on-event"} {
			s.ignore(key, "it applies only to the outermost mirror", nil)
		}
		return
	}
	var missingDir error // the program may be on the disk of a backend that is not mounted yet
	pos, _ := read(s, "on-event", &v.OnEvent, func(text string) (string, error) {
		path, err := b.l.parseProgram(text)
		if err != nil {
			if path, missingDir = b.l.parsePath(text); missingDir != nil {
				return b.l.expandHome(text), nil
			}
		}
		return path, err
	})
	if missingDir != nil {
		b.warnings.add(pos, fmt.Sprintf("on-event: %v", missingDir), "")
	}
	const off = -1
	read(s, "free-space-warning", &v.LeastFree, func(text string) (int64, error) {
		if lower(text) == "off" {
			return off, nil
		}
		n, err := parseBytes(text)
		if err != nil || n <= 0 {
			return 0, fmt.Errorf("%s is neither a size, such as 10GB, nor off", quote(text))
		}
		return n, nil
	})
}

// parseProgram returns the absolute path of a program that is given by path or found in $PATH.
func (l *loader) parseProgram(text string) (string, error) {
	path, err := exec.LookPath(l.expandHome(text))
	switch {
	case errors.Is(err, fs.ErrPermission):
		return "", fmt.Errorf("%s is not executable; run: chmod +x %s", quote(text), plaintext.Typed(l.expandHome(text)))
	case err != nil && strings.ContainsAny(text, " \t"):
		return "", fmt.Errorf("program %s not found; arguments are not supported, so put the command into a script", quote(text))
	case err != nil && !errors.Is(err, exec.ErrDot):
		return "", fmt.Errorf("program %s not found; specify its path", quote(text))
	}
	return filepath.Abs(path)
}

// backendKeys reads the keys that every backend of a mirror accepts.
func (b *builder) backendKeys(s *section) {
	v := b.current
	if b.mirrorDepth == 0 {
		return // this storage is not a backend
	}
	b.backendHost(s)
	read(s, "role", &v.Role, func(text string) (role storage.Role, err error) {
		if err = role.UnmarshalText([]byte(lower(text))); err != nil {
			err = fmt.Errorf("%s is not a role; %s", quote(text), suggest(text, []string{"full", "async", "spare"}))
		}
		return role, err
	})
	s.rate("bandwidth", &v.Bandwidth, 0, math.MaxInt64)
	if v.Bandwidth > 0 && v.Role != storage.RoleAsync {
		s.fault(s.pos, "bandwidth: applies only to backends with role async")
	}
}

// Limits of the catch-up settings. With a ratio near 1, a resync hardly ever completes; with a very
// large one, commits stall.
const (
	minCatchUpRatio = 1.01
	maxCatchUpRatio = 1000
	minCatchUpDelay = time.Millisecond
)

// catchUp reads how commits are throttled during a resync.
func catchUp(s *section, v *raidstorage.CatchUp) {
	read(s, "catch-up-ratio", &v.Ratio, func(text string) (float64, error) {
		if lower(text) == "off" {
			v.Off = true
			return 0, nil
		}
		ratio, err := strconv.ParseFloat(text, 64)
		if err != nil {
			return 0, fmt.Errorf("%s is neither a number nor off", quote(text))
		}
		if !(ratio >= minCatchUpRatio && ratio <= maxCatchUpRatio) {
			return 0, fmt.Errorf("%v is not between %v and %v", ratio, minCatchUpRatio, maxCatchUpRatio)
		}
		return ratio, nil
	})
	s.duration("catch-up-max-delay", &v.MaxDelay, parseInterval, minCatchUpDelay, maxTimeout)
}

// Bounds of the scrub.
const (
	minScrubInterval = time.Minute
	maxScrubInterval = 3650 * 24 * time.Hour
	minScrubRate     = 1 << 10
	maxScrubRate     = 1 << 40
)

// scrub reads the settings of the background verification, which is off without an interval.
func scrub(s *section, v *raidstorage.Scrub) {
	s.duration("scrub-interval", &v.Interval, func(text string) (time.Duration, error) {
		if lower(text) == "off" {
			return 0, nil
		}
		d, err := parsePeriod(text)
		if err == nil && d < minScrubInterval {
			err = fmt.Errorf("%v is too short; use at least %v, or off", d, minScrubInterval)
		}
		return d, err
	}, 0, maxScrubInterval)
	s.rate("scrub-rate", &v.BytesPerSecond, minScrubRate, maxScrubRate)
	s.boolean("scrub-repair", &v.Repair)
}

// timeouts reads the individual timeouts. gocept.zeoraid's key timeout is the default for all of
// them.
func (b *builder) timeouts(s *section, v *raidstorage.Timeouts) {
	var all time.Duration
	s.duration("timeout", &all, parseInterval, minTimeout, maxTimeout)
	*v = raidstorage.Timeouts{Open: all, Vote: all, Finish: all, Read: all}
	for _, k := range []struct {
		key   string
		field *time.Duration
	}{
		{"open-timeout", &v.Open}, {"vote-timeout", &v.Vote}, {"finish-timeout", &v.Finish}, {"read-timeout", &v.Read},
	} {
		s.duration(k.key, k.field, parseInterval, minTimeout, maxTimeout)
	}
	if v.Open == 0 && b.config.Cluster != nil {
		v.Open = leaderOpenTimeout
	}
}

// checkBackends rejects read-only backends, and backends that differ in pack-gc.
func (b *builder) checkBackends(v *Mirror) {
	keep, drop := "", "" // the first backends with pack-gc off and on
	for _, m := range v.Members {
		fault := func(format string, args ...any) { b.l.faults.add(m.Pos, fmt.Sprintf(format, args...), "") }
		gc := true
		switch k := m.Kind.(type) {
		case *FileStorage:
			if k.ReadOnly {
				fault("backend %s: read-only is on, but a backend must be writable", quote(m.Name))
			}
			gc = k.PackGC
		case *ZEOClient:
			if k.ReadOnly || k.ReadOnlyFallback {
				fault("backend %s: read-only or read-only-fallback is on, but a backend must be writable", quote(m.Name))
			}
			continue // its server's pack-gc setting is unknown
		}
		if gc {
			drop = cmp.Or(drop, m.Name)
		} else {
			keep = cmp.Or(keep, m.Name)
		}
		// A mirror determines garbage once for all backends.
		if keep != "" && drop != "" {
			fault("backend %s: pack-gc is off for %s and on for %s; it must be the same for all", quote(m.Name), quote(keep), quote(drop))
			return
		}
	}
}

// parsePlainPath parses a path without checking that its directory exists.
func (l *loader) parsePlainPath(text string) (string, error) { return l.expandHome(text), nil }

// endpoint identifies a storage on a ZEO server, as far as addresses can.
type endpoint struct{ server, storage, host string }

// endpointOf normalizes the various addresses of the local machine.
func endpointOf(a Address, storage string) endpoint {
	if a.Path != "" {
		a.Path = absolute(a.Path)
	} else if slices.Contains([]string{"", "localhost", "127.0.0.1", "0.0.0.0", "::"}, strings.ToLower(a.Host)) {
		a.Host = "localhost"
	}
	return endpoint{server: a.String(), storage: storage}
}

// checkEndpoints rejects two copy-and-paste mistakes: a client that connects to this server itself,
// and two backends that are the same storage. Those would count as two replicas, and deadlock at
// the first vote. backends holds the endpoints of the enclosing mirror, and is nil outside a
// mirror.
func (b *builder) checkEndpoints(storages []Storage, backends map[endpoint]Pos) {
	for _, v := range storages {
		if m, ok := v.Kind.(*Mirror); ok {
			all := backends
			if all == nil { // different mirrors may use the same storage
				all = make(map[endpoint]Pos)
			}
			b.checkEndpoints(m.Members, all)
			continue
		}
		client, ok := v.Kind.(*ZEOClient)
		if !ok {
			continue
		}
		for _, a := range client.Servers {
			if b.isOwnAddress(a) {
				b.l.faults.add(v.Pos, fmt.Sprintf("server: %s is this server's own address in <zeo>; specify the server that has the storage", quote(a.String())), "")
			}
		}
		if backends == nil || len(client.Servers) != 1 { // several addresses may belong to a server that fails over
			continue
		}
		e := endpointOf(client.Servers[0], client.Storage)
		e.host = v.Host // "localhost" is a different machine on each host
		if first, duplicate := backends[e]; duplicate {
			b.l.faults.add(v.Pos, fmt.Sprintf("storage %s of the server %s is already a backend, in line %d; each backend must use a different server or storage",
				quote(e.storage), quote(e.server), first.Line), "")
			continue
		}
		backends[e] = v.Pos
	}
}

// isOwnAddress reports whether this server listens on a.
func (b *builder) isOwnAddress(a Address) bool {
	return slices.ContainsFunc(b.config.Server.Addresses, func(own Address) bool {
		return (own.Path != "" || own.Port != 0) && endpointOf(own, "") == endpointOf(a, "")
	})
}

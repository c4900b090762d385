package config

import (
	"cmp"
	"fmt"
	"math"
	"path/filepath"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/storage"
)

// Mirror is a <raidstorage> section. Zero numbers and durations select the defaults of
// [raidstorage.Config].
type Mirror struct {
	Members []Storage // the backends: at least one, with unique names
	// StateDir holds the membership record. In a [Cluster], the record is in etcd instead.
	StateDir string
	// UseUmask lets the process's umask decide the permissions of a new StateDir and its files.
	// Load sets it if <runner> has a umask; otherwise only their owner has access.
	UseUmask bool
	// TempDir is the preferred directory for spooling large transactions and blobs. If it is empty, the
	// backends' own disks are used.
	TempDir     string
	WriteQuorum int
	StartQuorum int
	ReadPolicy  raidstorage.ReadPolicy
	AutoRecover bool
	// CacheBytes sets [raidstorage.Config.CacheBytes]. Load lowers the default if there are many mirrors.
	CacheBytes int64
	// CacheLowered means that Load has done so. A running mirror keeps its cache when others are added or removed.
	CacheLowered bool
	// SpareAfter sets [raidstorage.Config.SpareAfter]. Zero selects the default.
	SpareAfter time.Duration
	CatchUp    raidstorage.CatchUp
	Scrub      raidstorage.Scrub // an Interval of zero selects 30 days, unless ScrubOff is set
	Timeouts   raidstorage.Timeouts
	// ScrubOff disables the default schedule of the scrub, as "scrub-interval off" does.
	ScrubOff bool
	// CompareBytesPerSecond sets [raidstorage.Config.CompareBytesPerSecond].
	CompareBytesPerSecond int64
	// LeastFree is the free space threshold of the mirror's monitor (monitor.Config.LeastFree). Zero
	// selects the default.
	LeastFree int64
	// OnEvent is the path of the program that the monitor runs for each event, or empty for none.
	OnEvent string
	// Backups lists the continuous backups. Only a served mirror can have any.
	Backups []Backup
	// PackSchedule is turned off by its zero value. Only a served mirror can have scheduled packs.
	PackSchedule autopack.Schedule
	// PackGCSet reports that every file backend has the key pack-gc. A pack then collects garbage even if
	// another storage has records whose references cannot be read, or if the mirror refers to a database on another server.
	PackGCSet bool
	// Force names backends to trust even though others may hold later commits. See
	// [raidstorage.Config.Force]. It applies to a single start and cannot be set in a file.
	Force []string
}

// keys declares the keys of a <raidstorage>, in the order in which they are read. Loading, opening and
// reloading all use this table. CONTRIBUTING.md has the recipe for adding a key.
func (m *Mirror) keys(cfg *raidstorage.Config) []mirrorKey {
	const day = 24 * time.Hour
	timeout := parsed(between(parseInterval, time.Second, maxTimeout))
	return []mirrorKey{
		key("state-dir", readPlainPath, &m.StateDir, &cfg.StateDir, restart).shownAs(absoluteOrEmpty(m.StateDir)),
		key("temp-dir", readPlainPath, &m.TempDir, nil, restart).shownAs(absoluteOrEmpty(m.TempDir)), // see tempDirs
		key("write-quorum", m.readQuorum, &m.WriteQuorum, &cfg.WriteQuorum, live),
		key("start-quorum", m.readQuorum, &m.StartQuorum, &cfg.StartQuorum, live),
		key("read-policy", parsed(parseReadPolicy), &m.ReadPolicy, &cfg.ReadPolicy, live).shownAs(m.ReadPolicy.String()),
		key("cache-size", parsed(parseThreshold), &m.CacheBytes, &cfg.CacheBytes, restart).shownAs(formatThreshold(m.CacheBytes)),
		key("auto-recover", parsed(parseBool), &m.AutoRecover, nil, restart), // see MirrorSettings
		key("spare-after", parsed(between(parseInterval, time.Second, 100*day)), &m.SpareAfter, &cfg.SpareAfter, restart),
		key("catch-up-ratio", parsed(m.parseCatchUpRatio), &m.CatchUp.Ratio, &cfg.CatchUp.Ratio, restart),
		key("catch-up-ratio", nil, &m.CatchUp.Off, &cfg.CatchUp.Off, restart),
		key("catch-up-max-delay", parsed(between(parseInterval, time.Millisecond, day)), &m.CatchUp.MaxDelay, &cfg.CatchUp.MaxDelay, restart),
		key("scrub-interval", parsed(between(m.parseScrubInterval, 0, 3650*day)), &m.Scrub.Interval, nil, restart).shownAs(m.scrubInterval().String()),
		key("scrub-interval", nil, &m.ScrubOff, nil, restart).shownAs("part of the row above"),
		key("scrub-rate", parsed(between(parseRate, 1<<10, 1<<40)), &m.Scrub.BytesPerSecond, &cfg.Scrub.BytesPerSecond, restart),
		key("scrub-repair", parsed(parseBool), &m.Scrub.Repair, &cfg.Scrub.Repair, restart),
		key("timeout", m.readAllTimeouts, new(time.Duration), nil, live),
		key("open-timeout", timeout, &m.Timeouts.Open, &cfg.Timeouts.Open, live),
		key("vote-timeout", timeout, &m.Timeouts.Vote, &cfg.Timeouts.Vote, live),
		key("finish-timeout", timeout, &m.Timeouts.Finish, &cfg.Timeouts.Finish, live),
		key("read-timeout", timeout, &m.Timeouts.Read, &cfg.Timeouts.Read, live),
		key("pack-timeout", parsed(between(parseInterval, time.Second, 30*day)), &m.Timeouts.Pack, &cfg.Timeouts.Pack, live),
		key("pack-compare-rate", parsed(between(parseRate, 0, math.MaxInt64)), &m.CompareBytesPerSecond, &cfg.CompareBytesPerSecond, restart),
		// The monitor and the pack scheduler take these.
		key("on-event", monitorKey(readProgram), &m.OnEvent, nil, live).shownAs(cmp.Or(m.OnEvent, "none")),
		key("free-space-warning", monitorKey(parsed(parseThreshold)), &m.LeastFree, nil, live).shownAs(formatThreshold(m.LeastFree)),
		key("pack-schedule", scheduleKey(parseCalendar), &m.PackSchedule.Calendar, nil, live).shownAs(m.PackSchedule.String()),
		key("pack-retention", scheduleKey(between(ParseRetention, autopack.MinRetention, maxDuration)), &m.PackSchedule.Retention, nil, live).shownAs(inSchedule),
		key("pack-window", scheduleKey(between(parseInterval, 10*time.Minute, autopack.MaxWindow)), &m.PackSchedule.Window, nil, live).shownAs(inSchedule),
		// Only a program can set these.
		key("Timeouts.Register", nil, &m.Timeouts.Register, &cfg.Timeouts.Register, live),
		key("Timeouts.PackSettle", nil, &m.Timeouts.PackSettle, &cfg.Timeouts.PackSettle, live),
	}
}

// MirrorSettings returns the part of a mirror's configuration that its keys set. It has no name and no backends.
func MirrorSettings(m *Mirror) raidstorage.Config {
	cfg := raidstorage.Config{Force: m.Force}
	for _, k := range m.keys(&cfg) {
		k.pass()
	}
	cfg.Restored, cfg.Scrub.Interval = m.restoresIfMissing(), m.scrubInterval()
	if !m.AutoRecover {
		cfg.AutoRecover = raidstorage.AutoRecoverOff
	}
	return cfg
}

// scrubInterval returns the value for [raidstorage.Scrub.Interval], where zero means no schedule.
func (m *Mirror) scrubInterval() time.Duration {
	if m.Scrub.Interval == 0 && !m.ScrubOff {
		return 30 * 24 * time.Hour
	}
	return m.Scrub.Interval
}

// limitDefaultCaches keeps the memory of the caches that have no cache-size from growing with their number.
func limitDefaultCaches(storages []Storage) {
	const total = 4 * recordcache.DefaultBytes
	var unset []*Mirror
	for _, m := range Mirrors(storages) {
		if m.CacheBytes == 0 {
			unset = append(unset, m)
		}
	}
	for _, m := range unset {
		if share := total / int64(len(unset)); share < recordcache.DefaultBytes {
			m.CacheBytes, m.CacheLowered = share, true
		}
	}
}

func (m *Mirror) hasDefaultCache() bool { return m.CacheBytes == 0 || m.CacheLowered }

// Reload policies.
const (
	live    = true  // reloadMirror applies the new value
	restart = false // a reload refuses the new value
)

const inSchedule = "part of the text of pack-schedule"

// mirrorKey is a row of [Mirror.keys].
type mirrorKey struct {
	name  string
	field any    // points into the Mirror
	text  string // the value that a reload compares and reports
	live  bool
	read  func(*section)
	pass  func() // copies the field to its target
}

// A reader reads the value of a key into field.
type reader[T any] = func(s *section, key string, field *T)

// key returns a row of [Mirror.keys]. read is nil if no key of that name sets only this field, and target
// is nil if the value is not copied to [raidstorage.Config].
func key[T comparable](name string, read reader[T], field, target *T, policy bool) mirrorKey {
	k := mirrorKey{name: name, field: field, text: "the default", live: policy, read: func(*section) {}, pass: func() {}}
	if _, isBool := any(field).(*bool); isBool || *field != *new(T) {
		k.text = fmt.Sprint(*field)
	}
	if read != nil {
		k.read = func(s *section) { read(s, name, field) }
	}
	if target != nil {
		k.pass = func() { *target = *field }
	}
	return k
}

func (k mirrorKey) shownAs(text string) mirrorKey {
	k.text = text
	return k
}

// parsed returns the reader for a key that needs nothing but its own value.
func parsed[T any](parse func(string) (T, error)) reader[T] {
	return func(s *section, key string, field *T) { read(s, key, field, parse) }
}

// CheckBlobSettings rejects a mirror in which only some file storages have a blob directory. The
// first blob would degrade the others, long after startup.
func CheckBlobSettings(m *Mirror) error {
	with := ""
	for _, v := range m.Members {
		if f, ok := v.Kind.(*FileStorage); ok && f.BlobDir != "" {
			with = cmp.Or(with, v.Name)
		}
	}
	var missing []string
	for _, v := range m.Members {
		if f, ok := v.Kind.(*FileStorage); ok && f.BlobDir == "" && with != "" {
			place := ""
			if v.Pos.Line > 0 {
				place = fmt.Sprintf(" in the section of %s:%d", v.Pos.File, v.Pos.Line)
			}
			missing = append(missing, fmt.Sprintf("backend %s has no blob-dir, but backend %s has one; add the line \"blob-dir %s\"%s",
				v.Name, with, filepath.Join(filepath.Dir(f.Path), "blobs-"+v.Name), place))
		}
	}
	if missing != nil {
		return &storage.InvalidError{Op: "configuration", Reason: strings.Join(missing, "; ")}
	}
	return nil
}

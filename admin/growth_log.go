package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

// Limits of a growthLog. They count samples and not their age, so that a wrong clock deletes no history.
const (
	hourlySamples     = 14 * 24 // the newest are kept at one per hour, older ones at one per day
	maxSizeSamples    = hourlySamples + 2*365
	maxGrowthBytes    = 1 << 20
	growthFileTimeout = 30 * time.Second
)

// sizeSample is the size of a database at one time.
type sizeSample struct {
	Time  time.Time
	Bytes int64
}

// growthLog keeps the history of a database's size in a small file. It is safe for concurrent use.
//
// The file has one line per sample: the Unix time, the size in bytes and a checksum of both. Damage
// costs only the lines that it affects. Nothing but a chart depends on the file.
type growthLog struct {
	// Path names the file. If it is empty, the history is kept only in memory.
	Path    string
	syncing atomic.Bool // stays set while the disk hangs

	mu      sync.Mutex
	samples []sizeSample // oldest first; replaced, never modified
}

// Samples returns the samples up to now, oldest first. The caller must not modify them.
func (l *growthLog) Samples(now time.Time) []sizeSample {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := len(l.samples)
	for n > 0 && l.samples[n-1].Time.After(now) { // taken while the clock was wrong
		n--
	}
	return l.samples[:n:n]
}

// Due reports whether the hour of now has no sample yet.
func (l *growthLog) Due(now time.Time) bool {
	all := l.Samples(now)
	return len(all) == 0 || !samePeriod(all[len(all)-1].Time, now, time.Hour)
}

func samePeriod(a, b time.Time, period time.Duration) bool {
	return a.Truncate(period).Equal(b.Truncate(period))
}

// Add adds samples in memory, and returns all that are kept.
func (l *growthLog) Add(samples ...sizeSample) []sizeSample {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := slices.Concat(l.samples, samples)
	slices.SortStableFunc(all, func(a, b sizeSample) int { return a.Time.Compare(b.Time) })
	all = slices.CompactFunc(all, func(a, b sizeSample) bool { return samePeriod(a.Time, b.Time, time.Hour) })
	old := max(0, len(all)-hourlySamples)
	all = slices.Concat(slices.CompactFunc(all[:old], func(a, b sizeSample) bool { return samePeriod(a.Time, b.Time, 24*time.Hour) }), all[old:])
	l.samples = all[max(0, len(all)-maxSizeSamples):]
	return l.samples
}

// Sync merges the file with the samples in memory, and replaces it if that changes it. After an
// error the file is as before, and the next call catches up. Sync returns when ctx is done, even if
// the disk hangs.
func (l *growthLog) Sync(ctx context.Context) error {
	if l.Path == "" {
		return nil
	}
	abandon := deadline.Policy{Timeout: growthFileTimeout, Grace: time.Second, Start: func(update func()) bool {
		go update() // Do waits for it unless the disk hangs, and syncing admits only one to the disk
		return true
	}}
	return deadline.Do(ctx, abandon, func(context.Context) error {
		if l.syncing.Swap(true) {
			return fmt.Errorf("update %s: the previous update has not finished", l.Path)
		}
		defer l.syncing.Store(false)
		before, err := readers.ReadFile(l.Path, maxGrowthBytes)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		var after []byte
		for _, s := range l.Add(parseGrowth(before)...) {
			after = append(after, growthLine(s)...)
		}
		if bytes.Equal(before, after) {
			return nil
		}
		return replaceFile(l.Path, after)
	})
}

func growthLine(s sizeSample) []byte {
	text := fmt.Appendf(nil, "%d %d", s.Time.Unix(), s.Bytes)
	return fmt.Appendf(text, " %08x\n", crc32.ChecksumIEEE(text))
}

func parseGrowth(file []byte) (samples []sizeSample) {
	for text := range bytes.Lines(file) {
		var unix, size int64
		fmt.Sscan(string(text), &unix, &size) // the comparison rejects what does not parse
		if s := (sizeSample{time.Unix(unix, 0), size}); bytes.Equal(growthLine(s), text) {
			samples = append(samples, s)
		}
	}
	return samples
}

func replaceFile(path string, content []byte) error {
	f, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o666)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		os.Remove(f.Name()) // the membership record may need the space
	}
	return err
}

// sizeChange returns by how much samples grew over about the last period, and the time that this
// covers, which is shorter if the history is. Both are 0 if there are fewer than two samples.
func sizeChange(samples []sizeSample, period time.Duration) (bytes int64, over time.Duration) {
	if len(samples) < 2 {
		return 0, 0
	}
	last := samples[len(samples)-1]
	i, _ := slices.BinarySearchFunc(samples, last.Time.Add(-period), func(s sizeSample, t time.Time) int { return s.Time.Compare(t) })
	first := samples[min(i, len(samples)-2)]
	return last.Bytes - first.Bytes, last.Time.Sub(first.Time)
}

// sizeTrend returns the growth in bytes per day over the last four weeks, or 0 if samples cover less than
// two. It compares the peaks of the first and the last week, because a weekly pack makes the difference
// of two single samples depend on their weekdays.
func sizeTrend(samples []sizeSample) float64 {
	const day, week = 24 * time.Hour, 7 * 24 * time.Hour
	_, over := sizeChange(samples, 4*week)
	if over < 2*week {
		return 0
	}
	var first, last int64
	for _, s := range samples {
		switch age := samples[len(samples)-1].Time.Sub(s.Time); {
		case age < week:
			last = max(last, s.Bytes)
		case over-week < age && age <= over:
			first = max(first, s.Bytes)
		}
	}
	return float64(last-first) / (float64(over-week) / float64(day))
}

package archive

// A clock can be wrong by years, and a directory store shares the clock of its server. The age of a base
// is therefore not the difference of two readings. It is the time that a series of readings confirms: the
// modification times of the objects that were written after the base (rule B8).

import (
	"context"
	"slices"
	"strings"
	"time"
)

const (
	// readingPrefix starts the name of an object of a base that only records a reading of the clock.
	readingPrefix = "clock-"
	// maxReadingGap is the longest time between two readings that counts in full. A daily job may miss one run.
	maxReadingGap = 2*day + 2*time.Hour
	// fullStoreCredit is the shortest retention that an operator can choose. It must be able to free a
	// full store, which records no readings.
	fullStoreCredit = time.Hour
	maxUnrecorded   = 1000
)

// inFuture reports whether t, or the present, was read from a wrong clock. A smaller error only delays
// the periodic tasks by as much.
func inFuture(t time.Time) bool { return t.After(time.Now().Add(day)) }

// readings returns the times of the objects that were added to b after it was complete.
func (b *base) readings() (times []time.Time) {
	for name, o := range b.objects {
		if strings.HasPrefix(name, readingPrefix) || strings.HasPrefix(name, "verified-") {
			times = append(times, o.Modified)
		}
	}
	return times
}

// redate replaces a completion time in the future by the first time at which b was seen complete.
func (b *base) redate() {
	if inFuture(b.completed) {
		b.completed = slices.MinFunc(append(b.readings(), b.completed), time.Time.Compare)
	}
}

// checkedAt returns the time of the latest verification of b. The times in the names of the results
// never go back, so they stay in the future after a clock was ahead.
func (b *base) checkedAt() time.Time {
	if at := b.checked.Time(); !inFuture(at) {
		return at
	}
	return b.marker.Modified
}

// uploadedAfter reports whether r has stored its last transaction after the start of a later run. An
// upload that is dated in the future by the store's own clock does not show that.
func (r *run) uploadedAfter(later *run) bool {
	wrote, started := r.lastUpload(), later.document.stored()
	storeAhead := max(0, started.Sub(later.Started))
	misdated := inFuture(wrote.Add(-storeAhead)) && !inFuture(later.Started)
	return wrote.After(started) && !misdated
}

// unrecordedKey is the key in Archive.documents of the readings that the store has refused for the base
// with this prefix. They let a running server expire a store that has been full for days.
type unrecordedKey string

func (a *Archive) unrecorded(b *base) []time.Time {
	cached, _ := a.documents.Load(unrecordedKey(b.prefix))
	times, _ := cached.([]time.Time)
	return times
}

// readingsSince returns the readings from the completion of b up to now, in ascending order. It uses only
// objects that follow b in h, because a clock that was behind dates b before its predecessors.
func (a *Archive) readingsSince(h *history, b *base, now time.Time) (times []time.Time) {
	for _, later := range h.bases[slices.Index(h.bases, b):] {
		times = slices.Concat(times, []time.Time{later.completed}, later.readings(), a.unrecorded(later))
	}
	for _, p := range piecesAfter(h.log, b.Through.tid()) {
		times = append(times, p.segment.Modified)
	}
	times = slices.DeleteFunc(times, func(t time.Time) bool { return t.Before(b.completed) || t.After(now) })
	slices.SortFunc(times, time.Time.Compare)
	return times
}

// age returns the confirmed age of b, a base of h. A long gap between readings is downtime or a jump of the
// clock. The first one does not count. Further ones count in part, so that a weekly job expires too.
func (a *Archive) age(h *history, b *base, now time.Time) (age time.Duration) {
	var longGap time.Duration // what the next one counts
	if len(a.unrecorded(h.bases[len(h.bases)-1])) > 0 {
		longGap = fullStoreCredit
	}
	previous := b.completed
	for _, at := range append(a.readingsSince(h, b, now), now) {
		gap := at.Sub(previous)
		if gap > maxReadingGap {
			gap, longGap = longGap, maxReadingGap
		}
		age, previous = age+gap, at
	}
	return age
}

// recordClock adds a reading to the newest base if the archive is idle, and to each base that is dated in
// the future. A base gets at most one a day.
func (a *Archive) recordClock(ctx context.Context, h *history) {
	now := time.Now().UTC() // without the monotonic reading
	name := readingPrefix + now.Format(time.DateOnly)
	isRecent := func(t time.Time) bool { return now.Sub(t).Abs() < day/2 }
	for i, b := range h.bases {
		idle := i == len(h.bases)-1 && !slices.ContainsFunc(a.readingsSince(h, b, now.Add(day)), isRecent)
		if _, recorded := b.objects[name]; recorded || !idle && !inFuture(b.completed) {
			continue
		}
		if err := a.putBytes(ctx, b.prefix+name, []byte("\n")); err != nil { // the other tasks report a failing store
			times := slices.Concat(a.unrecorded(b), []time.Time{now})
			a.documents.Store(unrecordedKey(b.prefix), times[max(0, len(times)-maxUnrecorded):])
		}
	}
}

package raidstorage

// Blobs on a disk of their own (S12). If that is not mounted, or is another one, the log of a
// backend is whole and blobs are gone. So the record holds in which place the blobs of each
// backend were whole. Whoever has another one now is not in sync as long as another backend is:
// it is compared as a whole, and gets back what it lacks.

import (
	"maps"
	"slices"
)

func placeOf(s Storage) (p BlobPlace) {
	if s, err := Can[BlobsBeside](s); err == nil {
		p = s.BlobPlace()
	}
	return p
}

// otherBlobs is why a backend with a whole log is not whole.
const otherBlobs = "blob directory is new or was replaced; check that its disk is mounted"

// partly is the place of a backend that is in sync although it lacks blobs: as an operator, or
// the lack of a better one, wanted it. No directory has this id, so it gets the blobs back when
// another backend has them, also if the disk with the old ones returns.
const partly = "some blobs are elsewhere"

// lacksBlobs tells whether b, which record tells of, has another place for its blobs than that
// in which they were whole. Where none is known, a used one is trusted.
func (b *backend) lacksBlobs(record *Membership) bool {
	return b.snapshot().lacksBlobs(record)
}

func (s snapshot) lacksBlobs(record *Membership) bool {
	known := record.BlobPlaces[s.name]
	return s.blobs.ID != "" && (known == "" && s.blobs.Missed || known != "" && known != s.blobs.ID)
}

// lacksBlobsOf tells whether b, which was in sync, lacks blobs that one of the others has. Where
// that was known before, it is no reason to do without it now.
func (b *backend) lacksBlobsOf(others []tail) bool {
	return b.m.ledger.current().BlobPlaces[b.cfg.Name] != partly && b.lacksBlobs(b.m.ledger.current()) && slices.ContainsFunc(others, func(t tail) bool {
		return t.voter.session.b != b && !t.voter.session.b.lacksBlobs(b.m.ledger.current())
	})
}

// needsFullComparison reports whether the backend's entire log must be compared before it is used.
func (s snapshot) needsFullComparison() bool {
	record := s.record
	unknown := s.blobs.ID != "" && record.BlobPlaces[s.name] == "" // an earlier open may have made the place look used
	return slices.Contains(record.Damaged, s.name) || slices.Contains(record.New, s.name) || unknown || s.lacksBlobs(record)
}

// keepBlobPlace notes that b has its blobs in the place that it has now.
func (b *backend) keepBlobPlace(next *Membership) {
	next.setBlobPlace(b.cfg.Name, b.snapshot().blobs.ID)
}

// knowBlobs does so for those in sync that are open, where nobody has said it for next.
func (l *ledger) knowBlobs(next *Membership) {
	all := l.m.snapshots()
	used := slices.ContainsFunc(all, func(s snapshot) bool { return s.blobs.Used })
	for _, s := range all {
		known := s.record.BlobPlaces[s.name]
		switch {
		case s.session == nil || !slices.Contains(next.InSync, s.name) || next.BlobPlaces[s.name] != known:
		case s.lacksBlobs(next) && (known != "" || used): // else there may never have been any
			next.setBlobPlace(s.name, partly)
		default:
			next.setBlobPlace(s.name, s.blobs.ID)
		}
	}
}

// setBlobPlace changes nothing where it is known, as most often: records share the map.
func (m *Membership) setBlobPlace(name, id string) {
	if m.BlobPlaces[name] == id {
		return
	}
	places := maps.Clone(m.BlobPlaces)
	if places == nil {
		places = make(map[string]string)
	}
	if places[name] = id; id == "" {
		delete(places, name)
	}
	m.BlobPlaces = places
}

// lackBlobsOfOthers tells of those in sync that went on without blobs which another one in sync has now, and
// where they have theirs.
func (m *Mirror) lackBlobsOfOthers() map[string]string {
	record := m.ledger.current()
	if !slices.ContainsFunc(record.InSync, func(name string) bool { place := record.BlobPlaces[name]; return place != "" && place != partly }) {
		return nil
	}
	lacking := make(map[string]string)
	for _, s := range m.snapshots() {
		if record.BlobPlaces[s.name] == partly && slices.Contains(record.InSync, s.name) {
			lacking[s.name] = s.blobs.ID
		}
	}
	return lacking
}

// blobsAreBack notes that those have their blobs now that lacked some when a comparison of the whole began, and
// were in it, with their blobs in the same place.
func (m *Mirror) blobsAreBack(compared []string, lacked map[string]string) {
	if len(lacked) == 0 || m.pipeline.hold(m.ctx) != nil {
		return
	}
	defer m.pipeline.unlock()
	next := m.ledger.current().next(m.now(), "missing blobs restored")
	changes := false
	for name, place := range m.lackBlobsOfOthers() {
		if lacked[name] == place && slices.Contains(compared, name) {
			next.setBlobPlace(name, place)
			next.Reason += " on " + name
			changes = true
		}
	}
	if changes {
		_ = m.ledger.set(m.ctx, next) // resolve sees to a failure
	}
}

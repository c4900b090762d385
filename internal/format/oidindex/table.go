package oidindex

// pageTable maps page numbers to pages. ZODB allocates oids from 0 upwards, so nearly all pages are
// found in a slice, without hashing. The zero value is empty.
type pageTable[P any] struct {
	low   []*P          // by page number
	high  map[uint64]*P // the pages beyond low
	count int
}

// slotsPerPage bounds the slice, so that it needs no more memory than a map would.
const slotsPerPage = 3

// get returns the page with the number key, or nil.
func (t *pageTable[P]) get(key uint64) *P {
	if key < uint64(len(t.low)) {
		return t.low[key]
	}
	return t.high[key]
}

// add adds a page that t does not have.
func (t *pageTable[P]) add(key uint64, p *P) {
	t.count++
	if key >= uint64(len(t.low)) && key < slotsPerPage*uint64(t.count) {
		t.grow(int(key + key/4 + 1))
	}
	t.put(key, p)
}

func (t *pageTable[P]) put(key uint64, p *P) {
	if key < uint64(len(t.low)) {
		t.low[key] = p
		return
	}
	if t.high == nil {
		t.high = make(map[uint64]*P)
	}
	t.high[key] = p
}

// grow extends the slice to n pages.
func (t *pageTable[P]) grow(n int) {
	low := make([]*P, n)
	for key := copy(low, t.low); key < n && len(t.high) > 0; key++ {
		low[key] = t.high[uint64(key)]
		delete(t.high, uint64(key))
	}
	t.low = low
	if len(t.high) == 0 {
		t.high = nil // a map does not shrink
	}
}

// all yields the pages with their numbers, in no particular order.
func (t *pageTable[P]) all(yield func(uint64, *P) bool) {
	for key, p := range t.low {
		if p != nil && !yield(uint64(key), p) {
			return
		}
	}
	for key, p := range t.high {
		if !yield(key, p) {
			return
		}
	}
}

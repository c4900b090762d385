package recordcache

// index maps the hashes of oids to offsets, with linear probing. A hit in the cache mostly waits for memory, and
// this table has half the size of a Go map and needs one access instead of two.
type index struct {
	slots []slot // a power of two, or none
	count int
}

// slot is empty if its hash is 0.
type slot struct{ hash, offset uint32 }

// seek returns the slot of hash, or the empty one where it belongs. There must be slots.
func (x *index) seek(hash uint32) uint32 {
	mask := uint32(len(x.slots) - 1)
	i := hash & mask
	for x.slots[i].hash != hash && x.slots[i].hash != 0 {
		i = (i + 1) & mask
	}
	return i
}

func (x *index) get(hash uint32) (offset uint32, ok bool) {
	if x.count == 0 {
		return 0, false
	}
	s := x.slots[x.seek(hash)]
	return s.offset, s.hash != 0
}

func (x *index) set(hash, offset uint32) {
	if 5*x.count >= 4*len(x.slots) {
		x.grow()
	}
	s := &x.slots[x.seek(hash)]
	if s.hash == 0 {
		x.count++
	}
	*s = slot{hash, offset}
}

func (x *index) grow() {
	old := x.slots
	x.slots = make([]slot, max(8, 2*len(old)))
	for _, s := range old {
		if s.hash != 0 {
			x.slots[x.seek(s.hash)] = s
		}
	}
}

// delete removes hash, which must be present, and moves back the slots that the hole would hide.
func (x *index) delete(hash uint32) {
	mask := uint32(len(x.slots) - 1)
	hole := x.seek(hash)
	for i := (hole + 1) & mask; x.slots[i].hash != 0; i = (i + 1) & mask {
		if displacement := (i - x.slots[i].hash) & mask; displacement >= (i-hole)&mask {
			x.slots[hole], hole = x.slots[i], i
		}
	}
	x.slots[hole] = slot{}
	x.count--
}

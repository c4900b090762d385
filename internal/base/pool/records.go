package pool

import "math/bits"

// MinRecord is the size from which a record's memory is worth recycling.
const MinRecord = 64 << 10

// Records recycles the memory of large records, whose allocation would otherwise start a garbage collection for every
// few loads. The zero value is ready to use, and it is safe for concurrent use.
type Records struct {
	byBits [bits.UintSize]Of[[]byte] // by the length of the capacity in bits, so that less than half is wasted
}

// Get returns size bytes with any contents. r may be nil.
func (r *Records) Get(size int) []byte {
	if r != nil && size >= MinRecord {
		if b, ok := r.byBits[bits.Len(uint(size))].Get(); ok && cap(*b) >= size {
			return (*b)[:size]
		}
	}
	return make([]byte, size)
}

// Put offers b for reuse until the next garbage collection. Nothing may refer to its memory afterwards.
func (r *Records) Put(b []byte) {
	if cap(b) >= MinRecord {
		r.byBits[bits.Len(uint(cap(b)))].Put(new(b))
	}
}

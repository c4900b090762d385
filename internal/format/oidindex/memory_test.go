//go:build !race

// These tests fill millions of entries in one goroutine, so the race detector would take a minute
// and find nothing.

package oidindex

import (
	"runtime"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// indexShape is a distribution of oids, and the bytes per oid that the index may use for it.
type indexShape struct {
	name  string
	bound float64
	oid   func(i uint64) storage.OID
}

// scatter is a bijection, so it produces no duplicate oids.
func scatter(i uint64) uint64 {
	i ^= i >> 31
	i *= 0x7fb5d329728ea185
	i ^= i >> 27
	i *= 0x81dadef4bc2dd44d
	return i ^ i>>33
}

func indexShapes(n uint64) []indexShape {
	return []indexShape{
		{"dense, in order", 10, func(i uint64) storage.OID { return storage.OID(i) }},
		{"dense, in any order", 10, func(i uint64) storage.OID {
			return storage.OID((i * 7_368_787) % n) // a prime that does not divide n
		}},
		{"random, 64 bits", 24, func(i uint64) storage.OID { return storage.OID(scatter(i)) }},
		{"random, in order", 24, func(i uint64) storage.OID { return storage.OID(i * ((1<<64 - 1) / n)) }},
		{"one in 50", 24, func(i uint64) storage.OID { return storage.OID(i * 50) }},
		{"one in 25", 24, func(i uint64) storage.OID { return storage.OID(i * 25) }},
		{"runs of 20", 24, func(i uint64) storage.OID { return storage.OID(scatter(i/20)<<8 | i%20) }},
	}
}

func heap() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// fillIndex returns an index of n oids, and its bytes per oid.
func fillIndex(n uint64, shape indexShape) (x *Index, each float64) {
	before := heap()
	x = New()
	for i := range n {
		x.Set(shape.oid(i), int64(100+i))
	}
	return x, float64(heap()-before) / float64(n)
}

// BenchmarkIndexMemory reports the bytes per object of an index of 10 million objects.
func BenchmarkIndexMemory(b *testing.B) {
	const objects = 10_000_000
	for _, shape := range indexShapes(objects) {
		b.Run(shape.name, func(b *testing.B) {
			for b.Loop() {
				x, each := fillIndex(objects, shape)
				b.ReportMetric(each, "B/object")
				runtime.KeepAlive(x)
			}
		})
	}
}

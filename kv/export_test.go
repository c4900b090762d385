package kv

// ShrinkNodes gives the transaction of b small nodes, so that a few keys make a deep tree.
func ShrinkNodes(b *Bucket) { b.s.leafSize, b.s.innerSize = 3, 3 }

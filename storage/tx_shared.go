package storage

import "github.com/zeoraid/raidstorage/internal/mirror/txlink"

// Shared returns the value that tx shares with the other transactions of its storage; see [txlink.Shared].
func (privateAPI) Shared[T any](tx *Tx) *T { return txlink.Shared[T](tx.link) }

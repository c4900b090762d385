package raidstorage_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// An object with a fixed oid maps names to the other objects. Each call decodes it, and each new name stores it again,
// so this suits up to about a thousand names. For more, spread the names over several such objects by a hash.
func Example_namedKeys() {
	const root raidstorage.OID = 0 // Create never returns this oid
	names := func(tx *raidstorage.Tx) (oids map[string]raidstorage.OID, _ error) {
		data, err := tx.Get(root)
		if _, isNew := errors.AsType[*raidstorage.NotFoundError](err); isNew {
			return make(map[string]raidstorage.OID), nil
		} else if err != nil {
			return nil, err
		}
		err = json.Unmarshal(data, &oids)
		return oids, err
	}
	put := func(tx *raidstorage.Tx, name string, value []byte) error {
		oids, err := names(tx)
		if err != nil {
			return err
		}
		if oid, exists := oids[name]; exists {
			return tx.Put(oid, value)
		}
		if oids[name], err = tx.Create(value); err != nil {
			return err
		}
		data, _ := json.Marshal(oids) // a map of oids always encodes
		return tx.Put(root, data)
	}
	get := func(tx *raidstorage.Tx, name string) ([]byte, error) {
		oids, err := names(tx)
		if oid, exists := oids[name]; exists {
			return tx.Get(oid)
		}
		return nil, err // nil for an unknown name
	}

	ctx, db := context.Background(), memstorage.New("notes") // or a mirror
	_, err := raidstorage.Transact(ctx, db, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		return put(tx, "shopping", []byte("tea and rice"))
	})
	var note []byte
	if err == nil {
		err = raidstorage.View(ctx, db, func(tx *raidstorage.Tx) (err error) {
			note, err = get(tx, "shopping")
			return err
		})
	}
	fmt.Printf("%s, %v\n", note, err)
	// Output: tea and rice, <nil>
}

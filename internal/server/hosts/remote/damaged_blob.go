package remote

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"io"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// This file carries a heal.DamagedBlobError between hosts (rule V16). Its JSON grows with the blob, so it is never part
// of a message's line. A host sends it only in reply to message.Copying, and a leader only to a host that offers
// capDamagedBlobs.
const (
	capDamagedBlobs = "damaged"

	// damagedBlob replaces the length of the empty chunk that ends a blob. A chunk with the JSON follows.
	damagedBlob = 1<<32 - 2
)

func (c *client) carriesDamage() bool { return c.offer.Load().has(capDamagedBlobs) }

// forCopy returns the context in which to open a blob that is sent to the host.
func (c *client) forCopy(ctx context.Context) context.Context {
	if c.carriesDamage() {
		return heal.ForCopy(ctx)
	}
	return heal.NotForCopy(ctx) // the host cannot receive a damage report
}

// damagedEnd is the result of a callback that ends a damaged blob. It does not fail the call.
type damagedEnd struct{ *heal.DamagedBlobError }

// setDamage makes m the end of a damaged blob.
func (m *message) setDamage(damage *heal.DamagedBlobError) {
	m.payload, _ = json.Marshal(damage) // only numbers and text
	m.Size, m.Damaged = len(m.payload), true
}

// err returns the error of a result.
func (m message) err() error {
	if m.Damaged {
		return decodeDamage(m.payload)
	}
	return m.Error.decode()
}

// decodeDamage returns a [*heal.DamagedBlobError], or a [*storage.InvalidError] if text is not the JSON of one.
func decodeDamage(text []byte) error {
	damage := new(heal.DamagedBlobError)
	if json.Unmarshal(text, damage) != nil {
		return &storage.InvalidError{Op: "cluster port", Reason: "cannot decode the checksums of a damaged blob"}
	}
	return damage
}

// blobTrailer returns what follows the last chunk of a blob that was opened under ctx, and whose copy has ended with
// readErr. It returns readErr if the copy has failed.
func blobTrailer(ctx context.Context, readErr error) ([]byte, error) {
	damage := heal.DamageOf(readErr)
	if damage == nil || !heal.IsCopying(ctx) {
		return make([]byte, 4), readErr // an empty chunk
	}
	text, err := json.Marshal(damage)
	head := binary.BigEndian.AppendUint32(nil, damagedBlob)
	return append(binary.BigEndian.AppendUint32(head, uint32(len(text))), text...), err
}

// readDamage reads the chunk that follows damagedBlob.
func readDamage(from io.Reader) (*heal.DamagedBlobError, error) {
	var size uint32
	var text bytes.Buffer // grows with the data, not with the claimed size
	if err := binary.Read(from, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	if _, err := io.CopyN(&text, from, int64(min(size, maxPayload))); err != nil {
		return nil, err
	}
	err := decodeDamage(text.Bytes())
	if damage := heal.DamageOf(err); damage != nil {
		return damage, nil
	}
	return nil, err
}

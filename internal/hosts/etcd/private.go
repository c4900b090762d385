package etcd

import (
	"context"
	"encoding/json"

	"github.com/zeoraid/raidstorage/internal/base/opening"
)

// privateAPI is the result of opening.Private[*Seat].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// ReadNote returns a note of a mirror, or nil, to a host that has no term.
func (privateAPI) ReadNote(ctx context.Context, s *Seat, mirror, name string) (note json.RawMessage, _ error) {
	key := s.mirrorPrefix(mirror) + "notes/" + name
	o, err := s.client.do(ctx, txn{Success: []op{get(key)}})
	if err != nil || len(o.Responses) == 0 || len(o.Responses[0].Range.Kvs) == 0 {
		return nil, err
	}
	err = decode(key, o.Responses[0].Range.Kvs[0], &note)
	return note, err
}

package remote

import (
	"context"

	"github.com/zeoraid/raidstorage"
)

// Room implements [raidstorage.RoomTeller], so that the leader can warn before another host runs
// out of space or inodes. Blobs are not counted. Hosts of earlier versions do not offer it.
func (b *borrowed) Room(ctx context.Context, _ bool) (room raidstorage.Room, err error) {
	answer, err := b.call(ctx, "RoomTeller", message{Say: sayUsage}, nil)
	if err == nil {
		err = answer.read(&room)
	}
	return room, err
}

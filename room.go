package raidstorage

import (
	"context"
	"fmt"
)

// AskRoom returns the disk usage of the named backend. It uses [RoomTeller], and falls back
// to the partial information from [Sizer]. It may block for as long as the disk hangs, but
// does not block other operations.
//
// AskRoom returns an [*InvalidError] for an unknown name. Other errors are a
// [*BackendError], which wraps [ErrClosed] while the backend's storage is not open.
func (m *Mirror) AskRoom(ctx context.Context, name string, countBlobs bool) (Room, error) {
	b := m.backendNamed(name)
	if b == nil {
		return Room{}, &InvalidError{Op: "room", Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	err := ErrClosed
	if s := b.snapshot().session; s != nil {
		var room Room
		if room, err = roomOf(ctx, s.storage, countBlobs); err == nil {
			return room, nil
		}
	}
	return Room{}, &BackendError{Backend: name, Op: "room", Err: err}
}

func roomOf(ctx context.Context, s Storage, countBlobs bool) (Room, error) {
	if t, err := Can[RoomTeller](s); err == nil {
		return t.Room(ctx, countBlobs)
	}
	room := Room{Data: -1, Blobs: -1, Free: -1, Disk: -1}
	sizer, err := Can[Sizer](s)
	if err != nil {
		return room, nil
	}
	_, room.Data, err = sizer.Size(ctx)
	return room, err
}

// Room implements [RoomTeller]. It returns the highest usage and the lowest free space among
// the in-sync backends.
func (m *Mirror) Room(ctx context.Context, countBlobs bool) (Room, error) {
	if err := supports[RoomTeller](m); err != nil {
		return Room{}, err
	}
	all := Room{Data: -1, Blobs: -1, Free: -1, Disk: -1}
	for _, s := range m.view.Load().sessions {
		one, err := roomOf(ctx, s.storage, countBlobs)
		if err != nil {
			return Room{}, &BackendError{Backend: s.b.cfg.Name, Op: "room", Err: err}
		}
		all.Data, all.Blobs = max(all.Data, one.Data), max(all.Blobs, one.Blobs)
		if one.Free >= 0 && (all.Free < 0 || one.Free < all.Free) {
			all.Free, all.Disk, all.Path = one.Free, one.Disk, one.Path
		}
		if one.Inodes > 0 && (all.Inodes == 0 || one.FreeInodes < all.FreeInodes) {
			all.FreeInodes, all.Inodes, all.InodePath = one.FreeInodes, one.Inodes, one.InodePath
		}
	}
	return all, nil
}

package raidstorage

import (
	"context"
	"fmt"
	"slices"
)

// AskRoom returns the disk usage of the named backend. It uses [RoomTeller], and falls back
// to the partial information from [Sizer]. It may block for as long as the disk hangs, but
// does not block other operations.
//
// AskRoom returns an [*InvalidError] for an unknown name. Other errors are a
// [*BackendError], which wraps [ErrClosed] while the backend's storage is not open.
func (m *Mirror) AskRoom(ctx context.Context, name string, countBlobs bool) (Room, error) {
	m.mu.Lock()
	i := slices.IndexFunc(m.backends, func(b *backend) bool { return b.cfg.Name == name })
	var s *session
	if i >= 0 {
		s = m.backends[i].session
	}
	m.mu.Unlock()
	if i < 0 {
		return Room{}, &InvalidError{Op: "room", Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	err := ErrClosed
	if s != nil {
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

// TellRoom raises or clears the [WarningDiskLow] of a backend. Package monitor calls it. The
// change is logged, added to the backend's history, and sent to watchers as an [EventRoom]
// instead of an [EventWarning].
func (m *Mirror) TellRoom(name string, low bool, reason string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if low {
		m.storeWarningLocked(Warning{Kind: WarningDiskLow, Backend: name, Message: reason})
	} else if i := m.warningIndexLocked(WarningDiskLow, name); i >= 0 {
		m.warnings = slices.Delete(m.warnings, i, i+1)
	}
	for _, b := range m.backends {
		if b.cfg.Name == name {
			e := Event{Kind: EventRoom, Time: m.cfg.Clock(), Backend: name, From: b.state, To: b.state,
				Reason: reason, LowRoom: low, Condition: m.conditionLocked()}
			b.noteLocked(e)
			m.tell(e)
		}
	}
}

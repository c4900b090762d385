package restore

// A restore hands the mirror's archives to this server. Their previous owner is then outdated (rule O7).

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
)

// adoptedBackups returns the backups that belong to m after its restore.
func (m *Mirror) adoptedBackups() []*Source {
	return filter(m.Sources, func(s *Source) bool {
		isReadableBackup := s.Kind == Backup && s.archive != nil
		staysForeign := s.Foreign && s != m.Chosen
		return isReadableBackup && !staysForeign
	})
}

// mirrorID returns the id under which m writes to its archives, or "" if that is unknown.
func (p *Plan) mirrorID(m *Mirror) string {
	if !m.hasRecord() && p.Running && p.Config.Cluster == nil {
		return decision.Dir(p.serverDir).MirrorID(m.Name)
	}
	return m.record.Mirror
}

// warnOfDisplacedOwners names the servers whose archives the restore takes. One that is merely stopped cannot object.
func (p *Plan) warnOfDisplacedOwners(ctx context.Context) error {
	for _, m := range p.restored() {
		for _, s := range m.adoptedBackups() {
			owner, err := examine.Ask(ctx, s.archive.Ownership)
			if err != nil || owner.ID == "" || owner.ID == p.mirrorID(m) {
				continue
			}
			// The owner can be this server, if its membership record is lost or only in an etcd that does not run.
			p.warn("mirror %s: the restore takes over %v from the server on host %q (mirror id %q), unless the archive is read-only; "+
				"if that is another server, it will refuse commits when it starts again; "+
				"to make a copy of it instead, remove the <backup> section, and name the archive with -from", m.Name, s, owner.Host, owner.ID)
		}
	}
	return nil
}

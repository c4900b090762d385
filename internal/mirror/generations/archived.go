package generations

import (
	"github.com/zeoraid/raidstorage/internal/mirror/health"
	"github.com/zeoraid/raidstorage/storage"
)

// Origin is embedded in a restore point so that [Of] finds it. It adds nothing to the API of that type.
type Origin struct{ of Generation }

// OriginIn returns the Origin of data that was archived in generation g.
func OriginIn(g Generation) Origin { return Origin{g} }

func (o Origin) generation() Generation { return o.of }

// Of returns the generation of a mirror or of a restore point, and zero for anything else.
func Of(v any) Generation {
	if point, ok := v.(interface{ generation() Generation }); ok {
		return point.generation()
	}
	if mirror, ok := health.Of(v).(Reporter); ok {
		return mirror.Generation()
	}
	return Generation{}
}

// Ages is embedded in the list of an archive's blobs so that [IsEarlier] finds it.
type Ages struct {
	earlier func(storage.OID, storage.TID) bool
}

// AgesBy returns the Ages for which earlier implements [IsEarlier].
func AgesBy(earlier func(storage.OID, storage.TID) bool) Ages { return Ages{earlier} }

func (a Ages) ages() Ages { return a }

// IsEarlier reports whether an archive has a blob only from an earlier generation, in which it may have had other contents.
func IsEarlier(blobs any, oid storage.OID, tid storage.TID) bool {
	a, ok := blobs.(interface{ ages() Ages })
	return ok && a.ages().earlier(oid, tid)
}

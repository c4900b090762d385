package generations

import (
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/storage"
)

// Origin is embedded in a restore point so that [OfPoint] finds it. It adds nothing to the API of that type.
type Origin struct{ of Generation }

// OriginIn returns the Origin of data that was archived in generation g.
func OriginIn(g Generation) Origin { return Origin{g} }

func (o Origin) generation() Generation { return o.of }

// OfPoint returns the generation of a restore point, which embeds an [Origin].
func OfPoint(point interface{ generation() Generation }) Generation { return point.generation() }

// Of returns the generation of a mirror, and zero for any other storage.
func Of(s storage.Storage) Generation {
	if mirror, ok := health.Of(s).(Reporter); ok {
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

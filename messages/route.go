package messages

import (
	"slices"
	"strings"
)

// Route is the set of clusters through which an ACL or a [Setting] has been copied, as sorted IDs that are separated by
// spaces. A cluster does not copy an item that it lacks if it is on that item's route, because it has deleted the item
// itself. Clusters that mirror each other would otherwise restore what the others have yet to remove.
type Route string

// These limits bound what a source can make this cluster store.
const (
	routeClustersMax = 16
	routeIDBytesMax  = 40
)

// NewRoute returns the route with the cluster IDs in the texts. It leaves out what cannot be a Kagami cluster's ID.
func NewRoute(texts ...string) Route {
	ids := slices.DeleteFunc(strings.Fields(strings.Join(texts, " ")), func(id string) bool {
		return len(id) > routeIDBytesMax || !plainWord.MatchString(id)
	})
	slices.Sort(ids)
	ids = slices.Compact(ids)
	return Route(strings.Join(ids[:min(len(ids), routeClustersMax)], " "))
}

// Has reports whether a cluster is on the route.
func (r Route) Has(clusterID string) bool {
	return slices.Contains(strings.Fields(string(r)), clusterID)
}

package metadata

// Usage measures the parts of an [Image] that clients and mirrors can grow, apart from partitions.
type Usage struct {
	Mirrors, ACLs, Quotas, ScramCredentials int
	// ConfiguredResources counts the groups and client metrics subscriptions that have configs.
	ConfiguredResources int
	// Bytes is the total length of the names and values in configs, ACLs, quotas and credentials, and
	// of the lists that mirroring stores.
	Bytes int
}

// Usage measures the image, in time proportional to its size.
func (i *Image) Usage() Usage {
	u := Usage{
		Mirrors: len(i.mirrors), ACLs: len(i.acls), Quotas: len(i.quotas), ScramCredentials: len(i.scram),
		ConfiguredResources: len(i.groups) + len(i.metrics),
	}
	// Each config is a separate record in a snapshot, which repeats the name of its resource.
	addConfigs := func(resource string, configs map[string]string) {
		for key, value := range configs {
			u.Bytes += len(resource) + len(key) + len(value)
		}
	}
	for _, t := range i.sorted {
		addConfigs(t.Name, t.Configs)
		addConfigs("", t.Sync.Deferred)
		u.Bytes += textBytes(t.Sync.Copied) + len(t.Start.Principal) + 4*len(t.Start.LastEpochs) +
			8*len(t.Start.Offsets)
	}
	for _, m := range i.mirrors {
		addConfigs(m.Name, m.Configs)
		addConfigs("", m.TargetSettings)
		addConfigs("", m.ReturnSettings)
		for _, h := range m.History {
			u.Bytes += len(h.Pattern)
		}
		if d := m.State.Declared; d != nil {
			u.Bytes += textBytes(d.Source) + textBytes(d.Exclude)
		}
	}
	u.Bytes += textBytes(i.initialMirrors)
	for _, resources := range []map[string]map[string]string{i.brokers, i.groups, i.metrics} {
		for name, configs := range resources {
			addConfigs(name, configs)
		}
	}
	for _, a := range i.acls {
		u.Bytes += len(a.Name) + len(a.Principal) + len(a.Host)
	}
	for _, q := range i.quotas {
		u.Bytes += len(q.Limits) * (len(q.Entity.User.Name) + len(q.Entity.ClientID.Name) + len(q.Entity.IP.Name))
	}
	for user, c := range i.scram {
		u.Bytes += len(user.Name) + len(c.Salt) + len(c.StoredKey) + len(c.ServerKey)
	}
	return u
}

func textBytes(list []string) (n int) {
	for _, s := range list {
		n += len(s)
	}
	return n
}

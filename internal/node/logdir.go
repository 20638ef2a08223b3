package node

import "kagami/broker"

// logDir describes the data directory for DescribeLogDirs.
func (n *Node) logDir() broker.LogDir {
	d := broker.LogDir{Path: n.cfg.DataDir}
	d.Total, d.Usable = diskBytes(n.cfg.DataDir)
	for _, i := range n.manager.Infos() {
		if r, err := n.replicas.Get(i.TopicPartition); err == nil {
			d.Logs = append(d.Logs, broker.LogSize{TopicPartition: i.TopicPartition, Bytes: r.Log().SizeBytes()})
		}
	}
	return d
}

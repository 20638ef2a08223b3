// The part of a mirror's card that shows its target, an Apache Kafka cluster that a failover makes writable.

import {h} from './dom.js';
import {badge} from './widgets.js';

const has = (m, kind) => m.findings.some(f => f.kind === kind);

// movesToTarget is true if the applications of the stopped topics run on the target, and not here.
export const movesToTarget = m => has(m, 'target-moved') || has(m, 'target-pending');

function condition(m) {
  const t = m.target;
  if (has(m, 'target-split')) return {label: 'Both writable', tone: 'bad'};
  if (has(m, 'target-promoted')) return {label: 'Promoted', tone: 'bad'};
  if (has(m, 'target-pending')) return {label: 'Taking over', tone: 'warn'};
  if (!t.fed && has(m, 'target-moved')) return {label: 'Writable', tone: 'info'};
  if (!t.fed) return {label: 'Being removed', tone: 'warn'};
  if (m.findings.some(f => f.risk && f.kind.startsWith('target-'))) return {label: 'Not ready', tone: 'bad'};
  return {label: 'Following', tone: 'good'};
}

// targetSection has no figures, because those of the mirror describe the target.
export function targetSection(m) {
  return h('div.handback.target', h('div.padded', h('h3', 'Target ', h('code', m.target.address), ' ', badge(condition(m)))));
}

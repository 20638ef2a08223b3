// Draws the clusters of a mirror and the links between them. The node decides what they say; see admin/views/diagram.go.

import {h} from './dom.js';
import {icon} from './widgets.js';

const caption = ({label, tone}) => h('span.condition', ['good', 'warn', 'bad'].includes(tone) && icon(tone), label);

const box = (name, {address, state, writes}) => h(`div.cluster.${name.toLowerCase()}`,
  writes && h(`div.writers.${writes.tone}`, h('span', writes.label), icon('down')),
  h(`div.box.${state.tone}`, h('strong', name), h('code', {title: address}, address), caption(state)));

const arrow = ({state, detail, flowing, back}) => h(`div.arrow.${state.tone}.${flowing ? '' : 'halted'}.${back ? 'backward' : ''}`,
  caption(state), h('div.shaft'), h('span.detail', detail));

export const diagram = d => h('figure.diagram', {'aria-label': 'Where writes go, and how records are copied'},
  h('div.chain',
    box('Source', d.source),
    h('div.arrows.inbound', h('div.lanes', d.inbound.map(arrow))),
    box('Kagami', d.kagami),
    d.target && [h('div.arrows.outbound', h('div.lanes', arrow(d.outbound))), box('Target', d.target)]),
  d.note && h('p.muted', d.note));

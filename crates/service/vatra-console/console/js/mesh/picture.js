// The picture of the mesh. Lines and outlines carry all of its meaning, so it needs no colour.

import state, {
  connectionOf,
  isUnreachable,
  members,
  nameOf,
  otherMembers,
  ownMember,
} from '../lib/state.js';
import { h, required, svg } from '../lib/dom.js';
import { DETAILED_MEMBERS_MAX, meshEdges, placeCross } from './graph.js';
import { formatList, t } from '../lib/i18n.js';
import { formatTime } from '../lib/time.js';

/** @typedef {import('./graph.js').MeshEdge} MeshEdge */
/** @typedef {import('./graph.js').Point} Point */

const MEMBER_RADIUS = 17;
/** Length of the ring that each member takes. */
const MEMBER_SPACING = 42;
const RING_RADIUS_MIN = 105;
/** Space around the ring, for the outline of our group. */
const MARGIN = 32;

const LEGEND = [
  ['direct', t('mesh.legendDirect')],
  ['relayed', t('mesh.legendRelayed')],
  ['direct slow', t('mesh.legendSlow')],
  ['lost', t('mesh.legendLost')],
  ['last-known', t('mesh.legendLastKnown')],
];

/**
 * Places our group on one arc of a ring, and the unreachable members on the rest. In a large mesh, we are at the centre.
 * @param {string[]} group The members that we reach.
 * @param {string[]} unreachable
 * @param {boolean} isDetailed
 */
function layOut(group, unreachable, isDetailed) {
  const ours = isDetailed ? [ownMember(), ...group] : group;

  // In a large ring, an empty place on each side separates the two arcs.
  const gap = !isDetailed && unreachable.length > 0 ? [null] : [];
  const ring = [...ours, ...gap, ...unreachable, ...gap];
  const circumference = ring.length * MEMBER_SPACING;
  const radius = Math.max(RING_RADIUS_MIN, circumference / (2 * Math.PI));

  /** @type {Map<string, Point>} */
  const points = new Map([[ownMember(), { x: 0, y: 0 }]]);
  ring.forEach((member, index) => {
    // Our arc is centred on the left.
    const turn = (index - (ours.length - 1) / 2) / ring.length;
    const angle = Math.PI + 2 * Math.PI * turn;
    const x = Math.round(radius * Math.cos(angle));
    const y = Math.round(radius * Math.sin(angle));
    if (member) points.set(member, { x, y });
  });

  return { points, radius };
}

/**
 * @param {string} kind The classes of the line.
 * @param {Point} from
 * @param {Point} to
 * @param {string} [title]
 * @param {[Point, Point][]} [others] The lines of the links that are not lost.
 */
function line(kind, from, to, title, others = []) {
  const ends = { x1: from.x, y1: from.y, x2: to.x, y2: to.y };
  const { x, y } = placeCross(from, to, kind === 'lost' ? others : []);

  return svg(
    'g',
    { class: `edge ${kind}` },
    title && svg('title', title),
    svg('line', ends),
    kind.includes('slow') && svg('line', { ...ends, class: 'core' }),
    kind === 'lost' && svg('path', { d: `M${x - 4} ${y - 4}l8 8m0-8l-8 8` }),
  );
}

/**
 * @param {MeshEdge} edge
 * @param {Map<string, Point>} points
 * @param {MeshEdge[]} edges All edges of the picture.
 */
function edgeLine({ from, to, state: kind, isSlow, rtt }, points, edges) {
  const others = edges.filter(edge => edge.state !== 'lost');
  const isLive = kind === 'direct' || kind === 'relayed';
  const time = t('duration.milliseconds', { milliseconds: rtt });

  return line(
    isLive && isSlow ? `${kind} slow` : kind,
    required(points.get(from)),
    required(points.get(to)),
    isLive ? `${from}–${to}: ${time}` : `${from}–${to}`,
    others.map(edge => [
      required(points.get(edge.from)),
      required(points.get(edge.to)),
    ]),
  );
}

/**
 * @param {string} member
 * @param {Point} point
 */
function memberMark(member, { x, y }) {
  const isOwn = member === ownMember();
  const isOff = !isOwn && isUnreachable(member);
  const { since } = connectionOf(member);
  const title =
    isOff && since
      ? t('mesh.lastKnownAt', {
          member: nameOf(member),
          time: formatTime(since),
        })
      : nameOf(member);

  // A code can have up to eight characters.
  const fit = member.length > 3 && {
    textLength: 2 * MEMBER_RADIUS - 6,
    lengthAdjust: 'spacingAndGlyphs',
  };

  return svg(
    'g',
    {
      class: ['member', isOwn && 'own', isOff && 'off']
        .filter(Boolean)
        .join(' '),
      'data-member': member,
    },
    svg('title', title),
    svg('circle', { cx: x, cy: y, r: MEMBER_RADIUS }),
    svg('text', { x, y, ...fit }, member),
  );
}

/** @param {string[]} entry */
const legendEntry = ([kind, text]) =>
  h(
    'li',
    svg(
      'svg',
      { viewBox: '0 0 44 12', 'aria-hidden': 'true' },
      line(kind, { x: 0, y: 6 }, { x: 44, y: 6 }),
    ),
    text,
  );

/** @param {Api<'MeshStatus'>} mesh */
export function meshPicture(mesh) {
  const own = ownMember();
  const unreachable = otherMembers().filter(isUnreachable);
  const group = otherMembers().filter(member => !isUnreachable(member));
  const isDetailed = members().length <= DETAILED_MEMBERS_MAX;
  const { points, radius } = layOut(group, unreachable, isDetailed);

  const nodes = members().flatMap(member => connectionOf(member).nodes);
  const reached = nodes.filter(node => node.reachability !== 'unreachable');
  const links = state.status.links.filter(link => link.state === 'up');

  // The topology and the list of members come from two requests, and a new charter can fall between them.
  const edges = meshEdges(
    { ...mesh, nodes: mesh.nodes.filter(node => points.has(node.member)) },
    own,
    key => key === state.status.node || reached.some(it => it.node === key),
    key => links.some(link => link.node === key),
  );

  const outline = [own, ...group].map(member => required(points.get(member)));
  const description = unreachable.length
    ? t('mesh.partitioned', {
        group: formatList([own, ...group]),
        others: formatList(unreachable),
      })
    : t('mesh.whole');
  const half = Math.ceil(radius + MARGIN);

  return h(
    'figure',
    { class: 'topology' },
    svg(
      'svg',
      {
        viewBox: `${-half} ${-half} ${2 * half} ${2 * half}`,
        width: 2 * half,
        role: 'img',
        'aria-labelledby': 'topology-summary',
      },
      unreachable.length > 0 &&
        svg('path', {
          class: 'group',
          d: `M${outline.map(({ x, y }) => `${x} ${y}`).join('L')}Z`,
        }),
      edges.map(edge => edgeLine(edge, points, edges)),
      [...points].map(([member, point]) => memberMark(member, point)),
    ),
    h(
      'figcaption',
      h('p', { id: 'topology-summary' }, h('b', description)),
      h('ul', LEGEND.map(legendEntry)),
      unreachable.length > 0 && h('p', t('mesh.groupHint')),
      !isDetailed && h('p', t('mesh.largeHint')),
    ),
  );
}

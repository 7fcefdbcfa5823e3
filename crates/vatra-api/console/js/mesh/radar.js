// Polar map of the mesh. This node is at the centre, and each peer's distance shows its round-trip time.

import { ownMember } from '../lib/state.js';
import { h, required, svg } from '../lib/dom.js';
import { t } from '../lib/i18n.js';
import { formatTime } from '../lib/time.js';

const SIZE = 640;
const CENTRE = SIZE / 2;
const RINGS = [1, 10, 100, 1000];
const RIM = 286;
/** Minimum angle between two peers, in degrees. */
const GAP = 18;

// Latitude and longitude of each member's capital, so that it appears in the expected direction. Overseas members are
// moved closer. Other codes are placed to the south.
/** @type {Record<string, [latitude: number, longitude: number]>} */
const CAPITALS = {
  AT: [48, 16],
  BE: [51, 4],
  BG: [43, 23],
  CA: [58, 0],
  CZ: [50, 14],
  DE: [51, 7],
  DK: [56, 13],
  EE: [59, 25],
  ES: [40, -4],
  EU: [51, 4],
  FI: [60, 25],
  FR: [49, 2],
  GB: [51, 0],
  GR: [38, 24],
  HU: [47, 19],
  IE: [53, -6],
  IT: [42, 12],
  LT: [55, 25],
  LV: [57, 24],
  MD: [47, 29],
  NATO: [50, 4],
  NL: [52, 4],
  NO: [60, 11],
  PL: [52, 21],
  PT: [39, -9],
  RO: [44, 26],
  SE: [59, 18],
  SK: [48, 17],
  UA: [50, 31],
  US: [56, -4],
};

/**
 * Maps a round-trip time in milliseconds to a radius. The scale is logarithmic, with one ring per power of ten.
 * @param {number} rtt
 */
const radius = rtt =>
  70 + (Math.log10(Math.min(1000, Math.max(1, rtt))) / 3) * 178;

/**
 * Returns each peer's bearing from our capital in radians, spread out so that the labels do not overlap.
 * @param {Peer[]} peers
 */
function bearings(peers) {
  const rad = Math.PI / 180;
  const [lat, lon] = CAPITALS[ownMember()] ?? [50, 10];

  const list = peers
    .map(({ id }, index) => {
      const [to, east] = CAPITALS[id] ?? [lat - 5, lon + index];
      const angle = Math.atan2((east - lon) * Math.cos(lat * rad), to - lat);
      return { id, at: (angle / rad + 360) % 360 };
    })
    .sort((a, b) => a.at - b.at);

  const gap = Math.min(GAP, 350 / list.length);
  for (let round = 0; list.length > 1 && round < 400; round += 1) {
    for (const [index, item] of list.entries()) {
      const next = list[(index + 1) % list.length];
      const spacing = next.at - item.at + (index + 1 === list.length ? 360 : 0);
      if (spacing < gap) {
        item.at -= (gap - spacing) / 2;
        next.at += (gap - spacing) / 2;
      }
    }
  }

  return new Map(list.map(item => [item.id, item.at * rad]));
}

/**
 * Returns the middle of the widest gap between peers, where the scale labels are drawn.
 * @param {Iterable<number>} angles
 */
function widestGap(angles) {
  const sorted = [...angles].sort((a, b) => a - b);

  let widest = { start: Math.PI / 2, size: 0 };
  for (const [index, start] of sorted.entries()) {
    const end = sorted[index + 1] ?? sorted[0] + 2 * Math.PI;
    if (end - start > widest.size) widest = { start, size: end - start };
  }

  return widest.start + widest.size / 2;
}

/** @param {number} milliseconds */
const formatRtt = milliseconds => t('duration.milliseconds', { milliseconds });

/** @param {Peer} peer */
function captionText(peer) {
  if (peer.isUnreachable) {
    return peer.since
      ? t('member.since', { time: formatTime(peer.since) })
      : t('mesh.neverSeen');
  }
  if (peer.isUp) {
    return peer.rtt === null
      ? t('mesh.connected')
      : formatRtt(Math.round(peer.rtt));
  }

  return peer.relays.length
    ? t('mesh.relayedVia', { members: peer.relays[0].id })
    : t('mesh.relayed');
}

/** @param {ReturnType<typeof import('./peers.js').peersOf>} topology */
export function radar({ peers, remoteLinks }) {
  const angles = bearings(peers);

  /** @param {Peer} peer */
  const distance = peer => (peer.isUnreachable ? RIM : radius(peer.distance));

  /**
   * @param {number} angle
   * @param {number} r
   */
  const polar = (angle, r) => [
    CENTRE + r * Math.sin(angle),
    CENTRE - r * Math.cos(angle),
  ];

  /** @param {Peer | null} peer */
  const position = peer =>
    peer
      ? polar(required(angles.get(peer.id)), distance(peer))
      : [CENTRE, CENTRE];

  /**
   * @param {Peer | null} a
   * @param {Peer} b
   * @param {string} kind
   * @param {string} ends
   */
  const line = (a, b, kind, ends) => {
    const [x1, y1] = position(a);
    const [x2, y2] = position(b);
    return svg('line', { x1, y1, x2, y2, class: kind, 'data-ends': ends });
  };

  /** @param {Peer} peer */
  const directLink = peer => {
    if (peer.isUp) return line(null, peer, `near ${peer.cost ?? ''}`, peer.id);
    if (peer.isUnreachable) return line(null, peer, 'near down', peer.id);
    return line(peer.relays[0], peer, 'near relayed', peer.id);
  };

  /**
   * Renders a peer's caption on the side facing away from the centre, clear of the links.
   * @param {Peer} peer
   */
  function caption(peer) {
    const angle = required(angles.get(peer.id));
    const x = Math.sin(angle);
    const y = -Math.cos(angle);

    let anchor = 'middle';
    if (Math.abs(x) >= 0.35) anchor = x > 0 ? 'start' : 'end';

    const isOuter = distance(peer) > radius(400);
    const at = isOuter
      ? { y: 30, class: 'note' }
      : { x: x * 23, y: y * 28 + 4, 'text-anchor': anchor, class: 'note' };

    return svg(
      'text',
      at,
      peer.id !== peer.label && `${peer.id} `,
      captionText(peer),
      peer.behind.entries > 0 &&
        !peer.isUnreachable &&
        svg('tspan', { class: 'late', dx: 5 }, `−${peer.behind.entries}`),
    );
  }

  /** @param {Peer} peer */
  const node = peer => {
    const [x, y] = position(peer);
    return svg(
      'g',
      {
        class: `node ${peer.isUnreachable ? 'off' : ''} ${peer.isObserver ? 'observer' : ''}`,
        'data-peer': peer.id,
        transform: `translate(${x} ${y})`,
      },
      svg('circle', { r: 15.5 }),
      svg('text', { y: 4 }, peer.label),
      caption(peer),
    );
  };

  /**
   * Renders the hatched arc behind an unreachable peer.
   * @param {Peer} peer
   */
  function unreachableArc(peer) {
    const angle = required(angles.get(peer.id));
    const [x1, y1] = polar(angle - 0.17, RIM);
    const [x2, y2] = polar(angle + 0.17, RIM);

    return svg('path', {
      class: 'beyond',
      d: `M${x1} ${y1}A${RIM} ${RIM} 0 0 1 ${x2} ${y2}`,
    });
  }

  const free = widestGap(angles.values());

  /** @param {number} rtt */
  const scale = rtt => {
    const [x, y] = polar(free, radius(rtt));
    return [
      svg('circle', { cx: CENTRE, cy: CENTRE, r: radius(rtt), class: 'ring' }),
      svg(
        'text',
        { x, y: y + 4, class: 'scale' },
        rtt === 1000 ? t('duration.seconds', { seconds: 1 }) : formatRtt(rtt),
      ),
    ];
  };

  const rotated = {
    patternUnits: 'userSpaceOnUse',
    patternTransform: 'rotate(45)',
  };
  const hatch = svg(
    'pattern',
    { id: 'hatch', width: 6, height: 6, ...rotated },
    svg('rect', { width: 6, height: 6, class: 'ground' }),
    svg('rect', { width: 2, height: 6, class: 'stripe' }),
  );

  const self = svg(
    'g',
    { class: 'node own', transform: `translate(${CENTRE} ${CENTRE})` },
    svg('circle', { r: 21 }),
    svg('text', { y: 5 }, ownMember()),
  );

  return svg(
    'svg',
    {
      viewBox: `0 0 ${SIZE} ${SIZE}`,
      class: 'radar',
      role: 'img',
      'aria-label': t('map.label'),
    },
    svg('defs', hatch),
    peers.filter(peer => peer.isUnreachable).map(unreachableArc),
    RINGS.map(scale),
    remoteLinks.map(link =>
      line(...link.ends, 'far', link.ends.map(peer => peer.id).join(' ')),
    ),
    peers.map(directLink),
    peers.map(node),
    self,
  );
}

export function radarLegend() {
  /**
   * @param {string} kind
   * @param {string} name
   */
  const sample = (kind, name) =>
    h(
      'span',
      svg(
        'svg',
        { viewBox: '0 0 40 8', class: 'radar', 'aria-hidden': 'true' },
        svg('line', { x1: 2, y1: 4, x2: 38, y2: 4, class: `near ${kind}` }),
      ),
      name,
    );

  return h(
    'p',
    { class: 'lines' },
    sample('', t('map.direct')),
    sample('metered', t('map.metered')),
    sample('relayed', t('map.relayed')),
    sample('down', t('map.down')),
    h('span', t('map.rings')),
  );
}

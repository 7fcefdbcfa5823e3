// The affected areas of an alert, with an outline of their shapes. There is no base map, so nothing is downloaded.

import { h, setChildren, svg } from '../lib/dom.js';
import { t } from '../lib/i18n.js';

const KM_PER_DEGREE = 111.2;
/** The length of the longer side of an outline, in SVG units. */
const SIZE = 100;
const MARGIN = 4;
/** A smaller circle would be invisible. */
const RADIUS_MIN = 1.5;

/**
 * Projects shapes into a square of `SIZE`, north up, with an equirectangular projection at their middle latitude.
 * Skips malformed shapes, and returns null if none is left.
 * @param {Pick<Api<'Area'>, 'polygons' | 'circles'>} area
 */
export function project({ polygons = [], circles = [] }) {
  /** @param {string} text */
  const numbers = text =>
    text
      .trim()
      .split(/[\s,]+/)
      .map(Number);

  /** @param {number[]} point */
  const isValid = point => point.length === 3 && point.every(Number.isFinite);

  // Every point is [latitude, longitude, radius].
  const rings = polygons
    .map(text =>
      text
        .trim()
        .split(/\s+/)
        .map(point => [...numbers(point), 0]),
    )
    .filter(ring => ring.every(isValid));

  const discs = circles.map(numbers).filter(isValid);
  const points = [...rings.flat(), ...discs];
  if (!points.length) return null;

  /** @param {number[]} values */
  const range = values => [
    values.reduce((a, b) => Math.min(a, b)),
    values.reduce((a, b) => Math.max(a, b)),
  ];

  const [south, north] = range(points.map(([latitude]) => latitude));
  const shrink = Math.cos(((south + north) / 360) * Math.PI);

  // Longitudes are relative to the first point, so that a shape can cross the antimeridian.
  /** @param {number[]} point */
  const toPlane = ([latitude, longitude, km]) => [
    (((longitude - points[0][1] + 540) % 360) - 180) * shrink,
    -latitude,
    km / KM_PER_DEGREE,
  ];

  const plane = points.map(toPlane);
  const [left, right] = range(plane.flatMap(([x, , r]) => [x - r, x + r]));
  const [top, bottom] = range(plane.flatMap(([, y, r]) => [y - r, y + r]));
  const scale = SIZE / (Math.max(right - left, bottom - top) || 1);

  /** @param {number[]} point */
  const place = point => {
    const [x, y, r] = toPlane(point);
    const centred = [
      (x - (left + right) / 2) * scale + SIZE / 2,
      (y - (top + bottom) / 2) * scale + SIZE / 2,
    ];
    return [...centred, r * scale].map(
      value => Math.round(value * 10) / 10 + 0,
    );
  };

  return { rings: rings.map(ring => ring.map(place)), discs: discs.map(place) };
}

/** @param {Api<'Area'>} area */
function areaItem(area) {
  const { description, codes = [], polygons = [], circles = [] } = area;
  const shapes = project(area);
  const side = SIZE + 2 * MARGIN;

  return h(
    'li',
    shapes &&
      svg(
        'svg',
        {
          viewBox: `${-MARGIN} ${-MARGIN} ${side} ${side}`,
          role: 'img',
          'aria-label': t('areas.outline', { name: description }),
        },
        shapes.rings.map(ring =>
          svg('polygon', {
            points: ring.map(([x, y]) => `${x},${y}`).join(' '),
          }),
        ),
        shapes.discs.map(([cx, cy, r]) =>
          svg('circle', { cx, cy, r: Math.max(r, RADIUS_MIN) }),
        ),
      ),
    h(
      'div',
      h('p', h('b', h('bdi', description))),
      h('p', codes.join(', ')),
      Object.entries(area.geocodes ?? {}).map(([scheme, values]) =>
        h('p', `${scheme}: ${values.join(', ')}`),
      ),
      polygons.length + circles.length > 0 &&
        h(
          'details',
          h('summary', t('areas.coordinates')),
          polygons.map(points => h('p', t('areas.polygon', { points }))),
          circles.map(text => {
            const [centre, radius = ''] = text.trim().split(/\s+/);
            return h('p', t('areas.circle', { centre, radius }));
          }),
        ),
    ),
  );
}

/** Creates the section, which is hidden while there are no areas. */
export function areasSection() {
  const element = h('section', { class: 'areas', hidden: true });
  let shown = '[]';

  /** @param {Api<'Area'>[]} [areas] */
  function update(areas = []) {
    // Rendering again would collapse the coordinates.
    if (shown === JSON.stringify(areas)) return;

    shown = JSON.stringify(areas);
    element.hidden = !areas.length;
    setChildren(
      element,
      h('h2', t('field.areas')),
      h('ul', areas.map(areaItem)),
    );
  }

  return { element, update };
}

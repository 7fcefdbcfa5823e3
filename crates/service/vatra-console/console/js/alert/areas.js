// The affected areas of an alert, with one plot of their shapes. There is no base map, so nothing is downloaded.

import { saveFile } from '../lib/downloads.js';
import { h, setChildren, svg } from '../lib/dom.js';
import { t } from '../lib/i18n.js';

const KM_PER_DEGREE = 111.2;
/** The length of the longer side of an outline, in SVG units. */
const SIZE = 100;
/** Room for the coordinates on the left, and for them and the scale below. */
const VIEW_BOX = `-22 -4 ${SIZE + 34} ${SIZE + 24}`;
/** Number of corners of the polygon that stands for a circle in GeoJSON. */
const CIRCLE_CORNERS = 64;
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

  /**
   * Returns the latitude and longitude of a point of the square.
   * @param {number} x
   * @param {number} y
   */
  const locate = (x, y) => {
    const east = ((x - SIZE / 2) / scale + (left + right) / 2) / shrink;
    return [
      -((y - SIZE / 2) / scale + (top + bottom) / 2),
      ((points[0][1] + east + 540) % 360) - 180,
    ];
  };

  return {
    rings: rings.map(ring => ring.map(place)),
    discs: discs.map(place),
    locate,
    kmPerUnit: KM_PER_DEGREE / scale,
  };
}

/**
 * Plots all shapes with a grid of coordinates and a scale bar. Returns null if there are none.
 * @param {Api<'Area'>[]} areas
 */
function plot(areas) {
  const shapes = project({
    polygons: areas.flatMap(area => area.polygons ?? []),
    circles: areas.flatMap(area => area.circles ?? []),
  });
  if (!shapes) return null;

  const digits = shapes.kmPerUnit < 0.1 ? 3 : 2;
  const grid = [0, SIZE / 2, SIZE].map(at => {
    const [latitude, longitude] = shapes.locate(at, at);
    return [
      svg('path', { class: 'grid', d: `M0 ${at}H${SIZE}M${at} 0V${SIZE}` }),
      svg(
        'text',
        { x: -2, y: at + 1, 'text-anchor': 'end' },
        `${latitude.toFixed(digits)}°`,
      ),
      svg(
        'text',
        { x: at, y: SIZE + 6, 'text-anchor': 'middle' },
        `${longitude.toFixed(digits)}°`,
      ),
    ];
  });

  const km = Number(((shapes.kmPerUnit * SIZE) / 4).toPrecision(1));
  const length = km / shapes.kmPerUnit;
  return svg(
    'svg',
    { viewBox: VIEW_BOX, role: 'img', 'aria-label': t('areas.plot') },
    grid,
    shapes.rings.map(ring =>
      svg('polygon', { points: ring.map(([x, y]) => `${x},${y}`).join(' ') }),
    ),
    shapes.discs.map(([cx, cy, r]) =>
      svg('circle', { cx, cy, r: Math.max(r, RADIUS_MIN) }),
    ),
    svg('path', { d: `M0 ${SIZE + 12}v2h${length}v-2` }),
    svg('text', { x: length + 2, y: SIZE + 14.5 }, t('areas.scale', { km })),
  );
}

/**
 * Converts a CAP polygon to a GeoJSON ring, which has the longitude first and runs anticlockwise (RFC 7946).
 * @param {string} text
 */
function polygonRing(text) {
  const ring = text
    .trim()
    .split(/\s+/)
    .map(point => point.split(',').map(Number).reverse());
  const area = ring
    .slice(1)
    .reduce(
      (sum, [x, y], index) => sum + ring[index][0] * y - x * ring[index][1],
      0,
    );
  return area < 0 ? ring.reverse() : ring;
}

/** @param {string} text */
function circleRing(text) {
  const [latitude, longitude, km] = text
    .trim()
    .split(/[\s,]+/)
    .map(Number);
  const north = km / KM_PER_DEGREE;
  const east = north / Math.cos((latitude / 180) * Math.PI);

  return Array.from({ length: CIRCLE_CORNERS + 1 }, (_, index) => {
    const angle = ((index % CIRCLE_CORNERS) / CIRCLE_CORNERS) * 2 * Math.PI;
    return [
      longitude + east * Math.cos(angle),
      latitude + north * Math.sin(angle),
    ];
  });
}

/**
 * Returns one feature for each area. An area without shapes has no geometry.
 * @param {Pick<Alert, 'areas' | 'code' | 'tlp'>} alert
 */
export const geoJson = ({ areas = [], code, tlp }) => ({
  type: 'FeatureCollection',
  features: areas.map(({ polygons = [], ...area }) => {
    const rings = [
      ...polygons.map(polygonRing),
      ...(area.circles ?? []).map(circleRing),
    ];
    return {
      type: 'Feature',
      properties: { tlp, alert: code, ...area },
      geometry: rings.length
        ? { type: 'MultiPolygon', coordinates: rings.map(ring => [ring]) }
        : null,
    };
  }),
});

/** @param {Api<'Area'>} area */
function areaItem(area) {
  const { description, codes = [], polygons = [], circles = [] } = area;

  return h(
    'li',
    h(
      'div',
      h('p', h('b', h('bdi', description))),
      codes.join() !== description && h('p', codes.join(', ')),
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

  /** @param {Pick<Alert, 'areas' | 'code' | 'tlp'>} alert */
  function update({ areas = [], code, tlp }) {
    // Rendering again would collapse the coordinates.
    if (shown === JSON.stringify([areas, tlp])) return;

    shown = JSON.stringify([areas, tlp]);
    element.hidden = !areas.length;

    const onclick = () =>
      saveFile(
        `${code}.geojson`,
        JSON.stringify(geoJson({ areas, code, tlp })),
      );
    setChildren(
      element,
      h('h2', t('field.areas')),
      plot(areas),
      h('ul', areas.map(areaItem)),
      h(
        'p',
        { class: 'buttons' },
        h('button', { onclick }, t('areas.download')),
      ),
    );
  }

  return { element, update };
}

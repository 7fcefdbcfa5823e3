import assert from 'node:assert/strict';
import { test } from 'node:test';
import './globals.js';
import { geoJson, project } from '../../console/js/alert/areas.js';

test('a polygon across the antimeridian keeps its shape, north up', () => {
  const { rings } = project({ polygons: ['1,179 1,-179 -1,-179 1,179'] });
  assert.equal(rings[0].join(' '), '0,0,0 100,0,0 100,100,0 0,0,0');
});

test('a circle fills the outline, and one without a radius is centred', () => {
  assert.deepEqual(project({ circles: ['50,36 20'] }).discs, [[50, 50, 50]]);
  assert.deepEqual(project({ circles: ['50,36 0'] }).discs, [[50, 50, 0]]);
});

test('malformed shapes are skipped', () => {
  assert.equal(project({ polygons: ['1,x 2,3'], circles: ['50,36'] }), null);
});

test('the plot knows its coordinates and its scale', () => {
  const { locate, kmPerUnit } = project({ circles: ['50,36 20'] });
  assert.deepEqual(locate(50, 50).map(Math.round), [50, 36]);
  assert.equal(Math.round(100 * kmPerUnit), 40);
});

test('GeoJSON has the longitude first, and anticlockwise rings', () => {
  const { features } = geoJson({
    areas: [{ polygons: ['50,30 51,30 50,31 50,30'] }, {}],
  });
  assert.equal(
    features[0].geometry.coordinates[0][0].join(' '),
    '30,50 31,50 30,51 30,50',
  );
  assert.equal(features[1].geometry, null);
});

import assert from 'node:assert/strict';
import { test } from 'node:test';
import './globals.js';
import { project } from '../../console/js/alert/areas.js';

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

// Reads JSON from stdin, passes it to a third-party package, and prints the result as JSON.

const load = file => import(require.resolve(`@secvisogram/csaf-validator-lib/${file}`));

// Returns the text of an event stream up to the end of its first alert.
async function untilFirstAlert(body) {
  let text = '';
  for await (const chunk of body.pipeThrough(new TextDecoderStream())) {
    text += chunk;
    const start = text.match(/^.*?"subject".*?\n\n/s);
    if (start) return start[0];
  }
}

const tasks = {
  async cloudevents(requests) {
    return requests.map(request => require('cloudevents').HTTP.toEvent(request)).filter(event => event.validate());
  },
  async eventsource({ url, headers, count }) {
    const { EventSource } = await import(require.resolve('eventsource'));
    let isFirst = true;
    const connect = async (input, init) => {
      const response = await fetch(input, { ...init, headers: { ...init.headers, ...headers } });
      if (!isFirst) return response;

      isFirst = false;
      return new Response(await untilFirstAlert(response.body), { headers: response.headers });
    };

    // The library's own timer does not keep the process alive while it waits to reconnect.
    const deadline = setTimeout(() => process.exit(1), 45_000);
    const source = new EventSource(url, { fetch: connect });
    const titles = [];
    await new Promise(resolve => {
      source.onmessage = message => {
        const event = JSON.parse(message.data);
        if (event.subject && titles.push(event.data.title) === count) resolve();
      };
    });

    source.close();
    clearTimeout(deadline);
    return titles;
  },
  async csaf(documents) {
    const [{ default: validate }, tests] = await Promise.all([load('validate.js'), load('basic.js')]);
    const results = await Promise.all(documents.map(document => validate(Object.values(tests), document)));
    return results.flatMap(result => result.tests.flatMap(test => test.errors));
  },
};

tasks[process.argv[2]](JSON.parse(require('fs').readFileSync(0))).then(result => console.log(JSON.stringify(result)));

"""The back office, on Django in one file: it has each tenant's prices, and shows the manager's report."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from mpreg.sync import Client
from mpreg_client import NotFoundError

CENTS = {"station": {"tea": 300, "coffee": 400}, "airport": {"tea": 500, "coffee": 700}}

client = Client()  # each of gunicorn's workers connects at its first call


def prices(request: HttpRequest) -> JsonResponse:
    """A request to the service `office` arrives as `POST /`."""
    return JsonResponse(CENTS.get(request.headers["x-mpreg-header-tenant"], {}))


def report(request: HttpRequest) -> JsonResponse:
    try:
        return JsonResponse(client.state.get("report").value)
    except NotFoundError:
        return JsonResponse({}, status=404)


settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
urlpatterns = [path("", require_POST(prices)), path("report", report)]
application = get_wsgi_application()
